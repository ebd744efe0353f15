// Who may end the members of a cluster's old incarnation, and how new data replaces the old data.

import AgentAPI
import Crypto
import Formats
import GRPC
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import Recovery
import TestSupport
import Testing

@testable import Agent
@testable import Host

@Suite struct IncarnationRecordTests {
    private let directory = temporaryDirectory("succession")
    private let now: Int64 = 1_797_616_000
    private let ca: CertificateAuthority

    init() throws {
        ca = try CertificateAuthority.create(
            name: "main agent CA", organizations: ["main"], now: now - 86_400, validitySeconds: 365 * 86_400)
    }

    /// `by`: the issuing CA. The default is the root CA.
    private func notice(_ name: String, by issuer: CertificateAuthority? = nil) throws -> Ledger.PreviousIncarnation {
        let key = try PrivateKey.generate()
        let profile = CertificateTemplate(
            commonName: name, organizations: ["main"], usages: [.client], now: now, validitySeconds: 86_400)
        let leaf = try (issuer ?? ca).issue(profile, for: key)
        try FileSystem.write(key.pem, to: directory + "/own.key", mode: 0o600)
        try FileSystem.write(leaf.pem, to: directory + "/own.crt", mode: 0o644)
        return try ClusterIncarnationRecord.signReplacement(
            "main-1", by: "main-2", cluster: "main", at: now + 60,
            TLSCredentials(trustedCA: "", certificate: directory + "/own.crt", key: directory + "/own.key"))
    }

    private func signer(_ notice: Ledger.PreviousIncarnation, cluster: String = "main") -> String? {
        ClusterIncarnationRecord.verifiedSigner(notice, cluster: cluster, ca: [ca.certificate])
    }

    @Test func `only operators can sign the replacement of an incarnation`() throws {
        for name in ["operator", "operator:alice"] { #expect(signer(try notice(name)) != nil, "\(name)") }
        #expect(signer(try notice("agent:kv2")) == nil)
        let outsider = try CertificateAuthority.create(
            name: "main agent CA", organizations: ["main"], now: now - 86_400, validitySeconds: 365 * 86_400)
        #expect(signer(try notice("operator", by: outsider)) == nil)
    }

    @Test func `a replacement record applies only to its own incarnation`() throws {
        var notice = try notice("operator")
        #expect(signer(notice, cluster: "other") == nil)
        notice.token = "main-2"
        #expect(signer(notice) == nil)
        notice = try self.notice("operator")
        notice.notice = String(notice.notice.dropLast(8)) + "AAAAAAAA"
        #expect(signer(notice) == nil)
        notice.certificate = "nonsense"
        #expect(signer(notice) == nil)
    }

    @Test func `a ledger keeps its predecessors and omits empty fields`() throws {
        var ledger = Ledger(
            cluster: "main", state: .active, token: "main-2", generation: 3, digest: InventoryDigest(hex: "00"),
            members: [.init(name: "kv1", peerURL: "https://10.0.0.1:2380", wasStarted: true, id: "1")])
        #expect(Ledger(ledger.json) == ledger && !ledger.json.text().contains("replaced") && !ledger.json.text().contains("closed"))
        ledger.isClosed = true
        ledger.replaced = [try notice("operator")]
        #expect(Ledger(ledger.json) == ledger)
    }
}

@Suite struct StagedDataTests {
    private static let spec = ClusterRebuildSpec(
        host: "kv1", peerURL: "https://10.0.0.1:2380", token: "main-2", member: MemberID(7), cluster: ClusterID(9), ended: "main-1", bump: 1
    )
    private let header = AgentPB.StepHeader(cluster: "main", operation: "r", epoch: 1)

    /// Creates a host, optionally with a separate WAL directory.
    private func host(isLogElsewhere: Bool) throws -> (HostState, MemberDataPaths) {
        let hostState = HostState(
            AgentPaths(root: temporaryDirectory("place")), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), RecordingBackend())
        let storage = isLogElsewhere ? "  storage: {walDir: /fast/main}\n" : ""
        try FileSystem.makeDirectories(hostState.directories.configuration("main"))
        try FileSystem.write(
            Array("metadata: {name: main}\nspec:\n\(storage)  hosts: {kv1: 10.0.0.1}\n".utf8), to: hostState.directories.inventory("main"),
            mode: 0o644)
        let operation = AgentPB.Operation(id: "r", kind: "recover", epoch: 1)
        #expect(try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation)).isGranted)
        let places = try MemberDataPaths("main", hostState)
        #expect((places.wal != nil) == isLogElsewhere)
        return (hostState, places)
    }

    private func makeLog(_ directory: String, _ member: UInt64) throws {
        try FileSystem.makeDirectories(directory)
        let identity = WALMemberIdentity(member: MemberID(member), cluster: ClusterID(9))
        try FileSystem.write(
            WALEncoder.firstSegment(identity), to: directory + "/\(WALSegmentName(sequence: 0, firstIndex: 0))", mode: 0o600)
    }

    private func put(_ hostState: HostState) throws(GRPCStatus) -> CommandResponse {
        try hostState.runStep(
            ActivateStagedDataStep.self, CommandRequest(ActivateStagedDataCommand(Self.spec), header: header), by: "operator")
    }

    @Test(arguments: [false, true])
    func `staged data is activated once, after the old data is quarantined`(isLogElsewhere: Bool) throws {
        let (hostState, places) = try host(isLogElsewhere: isLogElsewhere)
        #expect(throws: GRPCStatus.self) { try put(hostState) }
        try FileSystem.makeDirectories(places.stagedMember)
        try makeLog(places.stagedLog ?? places.stagedMember + "/wal", 7)
        try FileSystem.makeDirectories(places.member)
        #expect(throws: GRPCStatus(.failedPrecondition, "the old data on kv1 has not been quarantined yet")) { try put(hostState) }
        try hostState.move(places.member, to: places.data + "/aside")
        #expect(try put(hostState).isChanged)
        #expect(try places.isActivated(Self.spec) && !places.isStaged(Self.spec))
        #expect(try !put(hostState).isChanged)
        #expect(throws: GRPCStatus.self) {
            try hostState.runStep(
                DiscardStagedDataStep.self, CommandRequest(DiscardStagedDataCommand(Self.spec), header: header), by: "operator")
        }
    }

    @Test func `activation resumes after a crash between moving the data and the WAL`() throws {
        let (hostState, places) = try host(isLogElsewhere: true)
        try FileSystem.makeDirectories(places.member)
        try makeLog(try #require(places.stagedLog), 7)
        #expect(try places.isPartlyActivated(Self.spec) && !places.isActivated(Self.spec))
        #expect(try put(hostState).isChanged)
        #expect(try places.isActivated(Self.spec))
    }

    @Test func `staged data of another attempt is discarded`() throws {
        let (hostState, places) = try host(isLogElsewhere: false)
        try FileSystem.makeDirectories(places.stagedMember)
        try makeLog(places.stagedMember + "/wal", 8)
        #expect(try !places.isStaged(Self.spec))
        let left = try hostState.runStep(
            DiscardStagedDataStep.self, CommandRequest(DiscardStagedDataCommand(Self.spec), header: header), by: "operator")
        #expect(try left.evidence == "the staged data was moved aside" && !FileSystem.exists(places.staging))
    }
}
