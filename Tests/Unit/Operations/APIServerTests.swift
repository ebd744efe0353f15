// Moving its manifest is enough to stop and start the API server on a host.

import Crypto
import GRPC
import Linux
import Operations
import Planner
import Protobuf
import Recovery
import TestSupport
import Testing

@testable import Agent
@testable import Host

@Suite struct APIServerTests {
    private let hostState: HostState
    private let places: APIServerPaths
    private let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 1)
    private let port = freePort()

    init() throws {
        hostState = HostState(
            AgentPaths(root: temporaryDirectory("api-server")), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378),
            RecordingBackend())
        places = APIServerPaths(hostState.directories)
        let operation = AgentPB.Operation(id: "a", kind: "restore", epoch: 1)
        #expect(try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation)).isGranted)
    }

    private func place(_ path: String) throws {
        try FileSystem.makeDirectories(String(path.prefix(upTo: path.lastIndex(of: "/")!)))
        try FileSystem.write(Array("    - --bind-address=127.0.0.1\n    - --secure-port=\(port)\n".utf8), to: path, mode: 0o600)
    }

    private func stop() throws(GRPCStatus) -> CommandResponse {
        try hostState.runStep(StopAPIServerStep.self, CommandRequest(StopAPIServerCommand(), header: header), by: "operator")
    }

    private func start() throws(GRPCStatus) -> CommandResponse {
        try hostState.runStep(StartAPIServerStep.self, CommandRequest(StartAPIServerCommand(), header: header), by: "operator")
    }

    @Test func `stopping and starting move the manifest aside and back, idempotently`() throws {
        #expect(throws: GRPCStatus.self, "there is none") { try stop() }
        #expect(places.probe() == nil)
        try place(places.manifest)
        #expect(try start().isChanged == false)
        #expect(try stop().isChanged)
        #expect(!places.isManifestActive && places.isSetAside)
        #expect(try stop().isChanged == false)
        #expect(try start().isChanged)
        #expect(places.isManifestActive && !places.isSetAside)
    }

    @Test func `two manifests are an error`() throws {
        try place(places.manifest)
        try place(places.aside)
        #expect(throws: GRPCStatus.self) { try stop() }
        #expect(throws: GRPCStatus.self) { try start() }
        #expect(places.isManifestActive && places.isSetAside)
    }

    @Test func `a closed API server port is reported as not listening`() throws {
        try place(places.aside)
        try place(hostState.directories.kubernetes + "/pki/ca.crt")
        try FileSystem.write(
            CertificateAuthority.create(name: "kubernetes", now: 1_800_000_000, validitySeconds: 86_400).certificate.pem,
            to: hostState.directories.kubernetes + "/pki/ca.crt", mode: 0o644)
        let state = try #require(places.probe())
        #expect(state.isSetAside && !state.isListening && !state.isReady, "\(state.details)")
        #expect(APIServerState(state.json) == state)
    }
}
