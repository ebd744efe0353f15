// Who may enroll a host again: another CA needs a release token or a reclaim, and another cluster also needs an empty host.

import Crypto
import IO
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Inventory
@testable import Rules

@Suite struct JoinCommandTests {
    private let base = temporaryDirectory("join")
    private let first: ClusterCAs
    private let second: ClusterCAs
    private var directories: AgentPaths { AgentPaths(root: base + "/kv1") }

    init() throws {
        let inventory = try InventoryDocument(parsing: threeVoters).inventory
        first = try ClusterCAs.creatingIfMissing(StateDirectory(base + "/a", cluster: "main", uid: nil), inventory)
        second = try ClusterCAs.creatingIfMissing(StateDirectory(base + "/b", cluster: "main", uid: nil), inventory)
        #expect(try enroll(first) == nil)
    }

    /// Returns the refusal, or nil if the host was enrolled.
    private func enroll(_ cas: ClusterCAs, uid: String = testUID, release: String = "", reclaim: Bool = false) throws -> String? {
        let (command, ca) = (JoinCommand(directories: directories), cas.agents.certificate)
        let leaf = try cas.issueAgent(cas.inventory.hosts[0], Array(command.prepare("kv1").utf8))
        try command.savePendingHost(testHostRecord(uid: uid))
        do {
            _ = try command.installCertificate(
                certificate: leaf.pem, ca: ca.pem, pin: CAFingerprint.of(ca), trust: .init(), release: release, reclaim: reclaim)
            return nil
        } catch let error as JoinCommand.Refusal { return error.description }
    }

    private func token() throws -> String {
        try EnrollmentTokens(directory: directories.identity + "/releases").create(for: "this host", lifetimeSeconds: 600, now: first.now)
    }

    private func trusts(_ cas: ClusterCAs) throws -> Bool {
        try Certificate.load(directories.ca)[0].fingerprint == cas.agents.certificate.fingerprint
    }

    @Test func `changing a host's CA requires a single-use token created on that host`() throws {
        #expect(try enroll(first) == nil)
        #expect(try enroll(second)?.contains("this host is already enrolled with the CA \"main agent CA\"") == true)
        #expect(
            try enroll(second, release: "00000000." + String(repeating: "0", count: 32))?.contains("was not created on this host") == true)
        #expect(try trusts(first))
        let token = try token()
        #expect(try enroll(second, release: token) == nil && trusts(second))
        #expect(try enroll(first, release: token)?.contains("already") == true)
    }

    @Test func `a reclaim replaces the CA of the same cluster only, and removes the promise`() throws {
        try ManagedHost.make(directories.root).begin(membership: .active())
        try FileSystem.write([], to: directories["main"].promise, mode: 0o600)
        #expect(try enroll(second, uid: "other", reclaim: true)?.contains("belongs to cluster main") == true)
        #expect(try enroll(second, reclaim: true) == nil && trusts(second))
        #expect(try !FileSystem.exists(directories["main"].promise) && FileSystem.exists(directories["main"].record))
    }

    @Test func `another cluster gets a host only with a token and without data, and inherits no record`() throws {
        let host = ManagedHost.make(directories.root)
        try host.begin(membership: .active())
        try host.putLog(member: 0xa1)
        let refusal = try #require(try enroll(first, uid: "other"))
        #expect(refusal.contains(testUID) && !refusal.contains("decommission"))
        let token = try token()
        #expect(try enroll(second, uid: "other", release: token)?.contains("has member data") == true)
        try FileSystem.removeTree(host.paths.data(nil))
        #expect(try enroll(second, uid: "other", release: token) == nil && HostRecord(in: directories, on: LinuxDisk())?.uid == "other")
        #expect(try !FileSystem.exists(host.paths.record) && !FileSystem.exists(host.paths.recordCopy))
    }
}
