import AgentProtocol
import Crypto
import Glibc
import IO
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Inventory
@testable import Rules

/// A supervisor that only records its calls.
final class RecordingBackend: ServiceBackend {
    var name = "processes"
    var reloads = 0
    /// Whether the unit files are newer than what the supervisor has loaded. A reload clears it only if `reloadHelps`.
    var isStale = false
    var reloadHelps = true
    var active = "inactive"
    /// The process ID of the running server, or 0.
    var process: Int32 = 0
    var restarts: UInt32 = 0
    var exitStatus: Int32 = 0
    var isReady = true
    var lastMessage = ""
    var calls: [String] = []

    func lastErrorMessage(_ cluster: String, hasCrashed: Bool) -> String { lastMessage }
    func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState {
        let state = process > 0 && isReady ? "active" : active
        return AgentPB.UnitState(active: state, mainProcess: process, restarts: restarts, exitStatus: exitStatus)
    }
    func needsReload(_ cluster: String) throws(SupervisorError) -> Bool { isStale }
    func reload() throws(SupervisorError) {
        reloads += 1
        calls.append("reload")
        if reloadHelps { isStale = false }
    }
    func start(_ cluster: String) throws(SupervisorError) { calls.append("start") }
    func stop(_ cluster: String) throws(SupervisorError) { calls.append("stop") }
    func restart(_ cluster: String) throws(SupervisorError) { calls.append("restart") }
    func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) { calls.append(on ? "enable" : "disable") }
    func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError) { calls.append(on ? "mask" : "unmask") }
    func reboot() { Issue.record("the host was rebooted") }
    func replaceAgent(with binary: String, orElse old: String) { Issue.record("the agent was replaced") }
    func tick() {}
}

/// The steps of one host, with a supervisor that only records its calls.
@Suite struct ManagedHostTests {
    private static let text =
        "metadata: {name: main}\nspec:\n  hosts:\n    kv1: 10.0.0.1\n    kv2: 10.0.0.2\n    kv3: 10.0.0.3\n"

    private let directory = temporaryDirectory("host-state")
    private let backend = RecordingBackend()
    private let host: ManagedHost
    private let inventory: Inventory

    init() throws {
        host = ManagedHost.make(directory, backend)
        inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
    }

    private func write(_ ledger: Ledger) throws { try host.commit { $0.membership = ledger } }

    private func control(_ actions: [AgentPB.ControlRequest.Action]) throws -> AgentPB.StepResponse {
        try host.control(actions)
    }

    private func code(_ body: () throws -> some Any) -> AgentError.Kind? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? AgentError)?.kind }
    }

    private func putData() throws { try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member") }

    @Test func `a server starts only on its own data, and an existing member never on an empty disk`() throws {
        try host.begin()
        #expect(code { try control([.start]) } == .refused, "without a membership")
        var ledger = Ledger.pending(inventory, token: "main-1")
        try write(ledger)
        _ = try control([.enable, .start])
        #expect(backend.calls == ["enable", "start"])
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        try write(ledger)
        #expect(code { try control([.start]) } == .refused, "the data is gone")
        try putData()
        _ = try control([.start])
        unlink(directory + "/var/lib/covey/main.identity.json")
        #expect(code { try control([.start]) } == .refused, "the owner of the data is unknown")
        #expect(backend.calls == ["enable", "start", "start"])
    }

    @Test func `a server is not started on the data of another host's member`() throws {
        try host.begin()
        try write(.active())
        try host.putLog(member: 0xa2, cluster: 0xc1)
        let error = #expect(throws: AgentError.self) { try control([.start]) }
        for word in ["a2", "a1", "covey member rebuild kv1"] { #expect(error?.message.contains(word) == true, "\(word)") }
        #expect(try host.observe().problems.contains { $0.name == "data.owner" && $0.evidence.contains("kv2") })
        try host.putLog(member: 0xa1, cluster: 0xc2)
        #expect(code { try control([.start]) } == .refused, "another timeline")
        try host.putLog(member: 0xa1, cluster: 0xc1)
        _ = try control([.start])
        #expect(try FileSystem.exists(directory + "/var/lib/covey/main.identity.json"), "the identity file is restored from the data")
    }

    @Test func `data is reported in the directory that a bootstrap would use, and where it cannot be ruled out`() throws {
        let wanted = Self.text + "  storage: {dataDir: /srv/kv}\n"
        let member = host.paths.root + "/srv/kv/member"
        #expect(try host.observe(against: wanted).data?.state == .absent)
        try FileSystem.makeDirectories(member)
        #expect(try host.observe(against: wanted).data?.state == .present)
        // A link to itself fails with ELOOP, which root cannot override as it can permissions.
        try #require(rmdir(member) == 0 && symlink("member", member) == 0)
        #expect(try host.observe(against: wanted).data?.state == .unknown)
    }

    @Test func `record files that are deleted while the agent runs are restored`() throws {
        try host.begin(membership: .active())
        let files = [host.paths.record, host.paths.recordCopy, host.paths.ledgerCopy, host.paths.revokedIdentities]
        for directory in [host.paths.state, host.paths.configurations] {
            try FileSystem.removeTree(directory)

            host.enforceRecord()
            #expect(try files.allSatisfy(FileSystem.exists) && host.observe().recordProblem.isEmpty)
        }
    }

    @Test func `a record that retires the member stops its server, and its revocations reach the lists`() throws {
        try host.begin(membership: .active())
        try host.putLog(member: 0xa1)
        backend.process = 4711
        host.learn(
            try host.next { record in
                record.membership?.members.removeFirst()
                record.removedMembers = [0xa1]
                record.revoked = [.init(ca: "peer", serial: "41aa"), .init(ca: "agent", serial: "42bb")]
            })
        #expect(backend.calls == ["stop", "disable", "mask"])
        let peers = try FileSystem.read("\(host.paths.configuration)/\(CertificateFiles.revokedPeers)")
        #expect(try peers.first == 0x30 && RevocationList(peers).contains([0x41, 0xaa]) && RevocationList(peers).count == 1)
        #expect(try RevocationList.load(host.paths.revokedIdentities).contains([0x42, 0xbb]))
    }

    @Test func `a request is admitted only for this cluster and host, and from a caller with access`() throws {
        try host.begin()
        func admit(_ caller: Principal, _ access: RequestAccess, uid: String = testUID, name: String = "kv1") -> AgentError.Kind? {
            code { try host.admit(AgentPB.Envelope(clusterUid: uid, host: name), from: Caller(caller, serial: "", address: ""), access) }
        }
        #expect(admit(.operator(""), .operators) == nil && admit(.agent(host: "kv2"), .operators) == .denied)
        #expect(admit(.operator(""), .anyAgent, uid: "other") == .denied && admit(.operator(""), .anyAgent, name: "kv2") == .denied)
        #expect(admit(.agent(host: "kv2"), .hostsOfCluster) == nil && admit(.agent(host: "kv9"), ObserveQuery.access) == .denied)
        #expect(admit(.agent(host: "kv9"), RecordQuery.access) == nil)
    }

    @Test func `remedies never advise moving data that a server is using`() throws {
        try host.putLog(member: 0xa1, cluster: 0xc1)
        func advice() throws -> String {
            let checks = try host.checks.describe(AgentPB.DescribeRequest(cluster: "main")).checks
            return try #require(checks.first { $0.name == "data.empty" }).remedy
        }
        #expect(try advice().contains("mv "))
        backend.process = 4711
        #expect(try advice().contains("do not touch the data"))
    }

    @Test func `systemd is reloaded when a unit changes, but not for a membership change`() throws {
        backend.name = "systemd"
        try host.begin()
        func render() throws {
            _ = try host.render(Self.text)
        }
        var ledger = Ledger.pending(inventory, token: "main-1")
        try write(ledger)
        try render()
        #expect(backend.reloads == 1)
        ledger.state = .active
        try write(ledger)
        try render()
        #expect(backend.reloads == 1, "only the server's own file says that the cluster is there")
    }

    @Test func `a reload missed because of an agent crash happens before the next start`() throws {
        backend.name = "systemd"
        try host.begin()
        func render() throws {
            _ = try host.render(Self.text)
        }
        try write(Ledger.pending(inventory, token: "main-1"))
        try render()
        backend.calls = []
        // The files are there, systemd has not read them.
        backend.isStale = true
        try render()
        #expect(backend.calls == ["reload"], "although no file has changed")
        backend.isStale = true
        _ = try control([.start])
        backend.isStale = true
        _ = try control([.restart])
        _ = try control([.restart])
        #expect(backend.calls == ["reload", "reload", "start", "reload", "restart", "restart"])
    }

    @Test func `polling reloads stale units, but does not repeat a reload that had no effect`() throws {
        host.server.reloadUnitsIfNeeded()
        #expect(backend.reloads == 0)
        backend.isStale = true
        host.server.reloadUnitsIfNeeded()
        #expect(backend.reloads == 1 && !backend.isStale)
        backend.isStale = true
        backend.reloadHelps = false
        for _ in 0..<3 { host.server.reloadUnitsIfNeeded() }
        #expect(backend.reloads == 2)
        backend.isStale = false
        host.server.reloadUnitsIfNeeded()
        backend.isStale = true
        for _ in 0..<3 { host.server.reloadUnitsIfNeeded() }
        #expect(backend.reloads == 3, "once each time it was in order before")
    }

    @Test func `a pending restart is remembered across an agent crash`() throws {
        backend.name = "systemd"
        try host.begin()
        func render(_ text: String) throws {
            _ = try host.render(text)
        }
        try write(Ledger.pending(inventory, token: "main-1"))
        try render(Self.text)
        backend.process = 4711
        let changed = Self.text + "  storage: {quota: 1GiB}\n"
        #expect(try host.observe(against: changed).needsRestart, "a plan knows it before anything is written")
        #expect(try !host.observe().needsRestart)
        try render(changed)
        #expect(try host.observe().needsRestart)
        let again = ManagedHost.make(directory, backend)
        #expect(try again.observe().needsRestart)
        backend.process = 4712
        #expect(try !again.observe().needsRestart, "another process has read them")
    }

    @Test func `only the membership decides whether a member bootstraps a new cluster`() throws {
        try host.begin()
        func render() throws -> String {
            _ = try host.render(Self.text)
            return String(decoding: try FileSystem.read(directory + "/etc/covey/main/server.yaml"), as: UTF8.self)
        }
        #expect(code { try render() } == .refused)
        var ledger = Ledger.pending(inventory, token: "main-1")
        try write(ledger)
        #expect(try render().contains("initial-cluster-state: \"new\""))
        ledger.state = .active
        try write(ledger)
        #expect(try render().contains("initial-cluster-state: \"existing\""))
    }

    @Test func `only bootstrap clients are admitted until the cluster is active`() throws {
        try host.begin()
        let file = directory + "/etc/covey/main/admitted-clients"
        func render() throws -> String {
            _ = try host.render(Self.text)
            return String(decoding: try FileSystem.read(directory + "/etc/covey/main/server.yaml"), as: UTF8.self)
        }
        var ledger = Ledger.pending(inventory, token: "main-1")
        try write(ledger)
        #expect(try render().contains("client-admission-file: \"\(file)\""))
        #expect(String(decoding: try FileSystem.read(file), as: UTF8.self) == "root\n")
        backend.process = 4711
        host.enforceRecord()
        #expect(try FileSystem.exists(file), "the bootstrap has not been verified")
        (ledger.state, ledger.isClosed) = (.active, true)
        try write(ledger)
        #expect(try render().contains("client-admission-file") && FileSystem.exists(file), "a recovery has not finished")
        ledger.isClosed = false
        try write(ledger)
        #expect(try !FileSystem.exists(file))
        #expect(try !render().contains("client-admission-file"))
        #expect(try !host.observe().needsRestart, "a running server sees for itself that it may open")
    }

    @Test func `no configuration is rendered for data of another engine`() throws {
        try host.begin()
        try write(Ledger.pending(inventory, token: "main-1"))
        func render() throws -> AgentPB.StepResponse {
            try host.render(Self.text)
        }
        try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member/snap")
        try FileSystem.write([], to: directory + "/var/lib/covey/main/member/snap/db", mode: 0o600)
        #expect(code { try render() } == .refused)
        #expect(try host.observe().engine == "etcd")
        try FileSystem.write([], to: directory + "/var/lib/covey/main/member/covey.json", mode: 0o600)
        #expect(try render().isChanged)
    }

}
