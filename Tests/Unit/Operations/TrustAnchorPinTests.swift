// Which CA a host trusts: who may enroll it again, and what the index of revoked certificates keeps.

import Crypto
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import AgentAPI
@testable import Certificates
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct TrustAnchorPinTests {
    private let base = temporaryDirectory("allegiance")
    private let inventory: Inventory
    private var directories: AgentPaths { AgentPaths(root: base + "/kv1") }

    init() throws {
        let text = "metadata: {name: main}\nspec: {hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}}\n"
        inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
    }

    private func machine(_ name: String) -> StateDirectory { StateDirectory("\(base)/\(name)", cluster: "main") }

    /// Returns nil if the host was enrolled with these CAs.
    private func enroll(_ caSet: ClusterCAs, release: String = "") throws -> String? {
        let command = JoinCommand(directories: directories)
        do {
            let pem = try command.prepare("kv1")
            try command.savePendingHost(HostRecord(name: "kv1", address: "10.0.0.1", port: 2378))
            let leaf = try caSet.issueAgent(inventory.hosts[0], Array(pem.utf8))
            let ca = caSet.agents.certificate
            _ = try command.installCertificate(
                certificate: leaf.pem, ca: ca.pem, pin: CAFingerprint.of(ca), release: release)
            return nil
        } catch let error as JoinCommand.Refusal { return error.description }
    }

    @Test func `changing a host's CA requires a single-use token created on that host`() throws {
        let (first, second) = (
            try ClusterCAs.creatingIfMissing(machine("a"), inventory), try ClusterCAs.creatingIfMissing(machine("b"), inventory)
        )
        #expect(try enroll(first) == nil)
        #expect(try enroll(first) == nil, "its own CA may do so again")
        let before = try FileSystem.read(directories.certificate)
        #expect(try enroll(second)?.contains("this host is already enrolled with the CA \"main agent CA\"") == true)
        let tokens = EnrollmentTokens(directory: directories.identity + "/releases")
        #expect(
            try enroll(second, release: "00000000." + String(repeating: "0", count: 32))?.contains("was not created on this host") == true)
        #expect(try FileSystem.read(directories.certificate) == before && directories.caIs(first))
        #expect(throws: JoinCommand.Refusal.self) { try TrustAnchorPin(directories).check(pin: "", release: "") }
        let token = try tokens.create(for: "this host", lifetimeSeconds: 60, now: Int64(time(nil)))
        try TrustAnchorPin(directories).check(pin: "", release: token)
        #expect(try enroll(second, release: token) == nil && directories.caIs(second))
        #expect(try enroll(first, release: token)?.contains("already") == true)
    }

    @Test func `only enrollment creates CAs`() throws {
        let failure = #expect(throws: PKIError.self) { try ClusterCAs(machine("c"), inventory) }
        #expect(failure.map { "\($0)" }?.contains("covey operator request") == true)
        #expect(try !FileSystem.exists(machine("c").root), "nothing is left that looks like one")
        #expect(throws: PKIError.self) { try CallerIdentity.ofOperator(machine("c"), inventory) }
    }

    @Test func `an operator gets access without the CA keys, under a reserved name`() throws {
        let root = try ClusterCAs.creatingIfMissing(machine("a"), inventory)
        let theirs = machine("colleague")
        var request = try OperatorCertificateGrant.request("alice", "main", theirs)
        #expect(OperatorCSR(request.json) == request)
        let grant = try OperatorCertificateGrant(request, by: root, seconds: 3600)
        try #require(OperatorCertificateGrant(grant.json) == grant)
        try grant.accept(theirs)
        let identity = try CallerIdentity.ofOperator(theirs, inventory)
        #expect(identity.caSet == nil && !ClusterCAs.areOnThisMachine(theirs))
        let leaf = try Certificate.load(identity.toAgents.certificate)[0]
        #expect(leaf.commonName == "operator:alice" && leaf.issuer == root.agents.certificate.subject)
        #expect(HostState.isOperator(leaf.commonName) && !HostState.isOperator("operators") && !HostState.isOperator("agent:operator"))
        #expect(try Certificate.load(identity.toMembers.certificate)[0].commonName == "root")
        #expect(try root.issuedIndex.all(now: root.now).filter { $0.owner == "operator alice" }.count == 2)
        // The name in the request differs from the one in its CSR.
        request.name = "bob"
        #expect(throws: PKIError.self) { try OperatorCertificateGrant(request, by: root, seconds: 3600) }
        #expect(throws: PKIError.self) { try grant.accept(machine("outsider")) }
    }

    @Test func `revocations persist, are listed once, and reach the servers' CRL files`() throws {
        var now: Int64 = 1_700_000_000
        let hostState = HostState(
            directories, HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), RecordingBackend(), time: { now })
        _ = try hostState.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "a", kind: "members", epoch: 1)))
        func revoke(_ ca: String, _ serial: String, ends: Int64) throws -> AgentPB.StepResponse {
            let record = AgentPB.IssuedCertificate(ca: ca, serial: serial, owner: "kv3", notAfter: ends)
            let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 1)
            return try hostState.runStep(RevokeCertificatesStep.self, .init(header: header, certificates: [record]), by: "operator")
        }
        #expect(try revoke("peer", "41aa", ends: now + 100).isChanged)
        #expect(try !revoke("peer", "41aa", ends: now + 100).isChanged)
        #expect(try revoke("agent", "42bb", ends: now + 1000).isChanged)
        #expect(throws: GRPCStatus.self) { try revoke("nobody", "42bb", ends: now + 1000) }
        #expect(throws: GRPCStatus.self) { try revoke("peer", "not a number", ends: now + 1000) }
        let peers = hostState.directories.revokedList("main", .peer)
        #expect(try RevocationList.load(peers).contains([0x41, 0xaa]) && RevocationList.load(peers).count == 1)
        #expect(try RevocationList.load(hostState.directories.revokedList("main", .client)).isEmpty)
        #expect(try RevocationList.load(hostState.directories.revokedIdentities).contains([0x42, 0xbb]))
        #expect(try hostState.observe("main").revoked.map(\.serial) == ["41aa", "42bb"])
        // A line that a crash has truncated does not affect the others.
        let index = IssuedCertificateIndex(hostState.directories.revoked("main"))
        try FileSystem.write(try FileSystem.read(index.path) + Array("{\"ca\":\"pe".utf8), to: index.path, mode: 0o600)
        #expect(try revoke("client", "43cc", ends: now + 1000).isChanged)
        #expect(try hostState.cluster("main").revocations.all().map(\.serial) == ["41aa", "42bb", "43cc"])
        now += 500
        #expect(try hostState.cluster("main").revocations.all().map(\.serial) == ["42bb", "43cc"], "what has ended needs no list")
    }
}

extension AgentPaths {
    fileprivate func caIs(_ caSet: ClusterCAs) -> Bool {
        (try? Certificate.load(ca).first)?.fingerprint == caSet.agents.certificate.fingerprint
    }
}
