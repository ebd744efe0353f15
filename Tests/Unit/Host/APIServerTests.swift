// Moving its manifest is enough to stop and start the API server on a host.

import AgentProtocol
import Crypto
import Linux
import RecoveryModel
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct APIServerTests {
    private let host: ManagedHost
    private let places: APIServerPaths
    private var header: AgentPB.StepHeader { host.header }
    private let port = freePort()

    init() throws {
        host = ManagedHost.make(temporaryDirectory("api-server"), RecordingBackend())
        places = APIServerPaths(host.machine)
        try host.begin()
    }

    private func place(_ path: String) throws {
        try FileSystem.makeDirectories(String(path.prefix(upTo: path.lastIndex(of: "/")!)))
        try FileSystem.write(Array("    - --bind-address=127.0.0.1\n    - --secure-port=\(port)\n".utf8), to: path, mode: 0o600)
    }

    private func stop() throws -> AgentPB.StepResponse {
        try host.step(StopAPIServerStep.self, .init(header: header))
    }

    private func start() throws -> AgentPB.StepResponse {
        try host.step(StartAPIServerStep.self, .init(header: header))
    }

    @Test func `stopping and starting move the manifest aside and back, idempotently`() throws {
        #expect(throws: AgentError.self, "there is none") { try stop() }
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
        #expect(throws: AgentError.self) { try stop() }
        #expect(throws: AgentError.self) { try start() }
        #expect(places.isManifestActive && places.isSetAside)
    }

    @Test func `a closed API server port is reported as not listening`() throws {
        try place(places.aside)
        try place(host.paths.kubernetes + "/pki/ca.crt")
        try FileSystem.write(
            CertificateAuthority.create(name: "kubernetes", now: 1_800_000_000, validitySeconds: 86_400).certificate.pem,
            to: host.paths.kubernetes + "/pki/ca.crt", mode: 0o644)
        let state = try #require(places.probe())
        #expect(state.isSetAside && !state.isListening && !state.isReady, "\(state.details)")
    }
}
