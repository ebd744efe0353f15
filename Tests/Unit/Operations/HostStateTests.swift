import Crypto
import Formats
import GRPC
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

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
    var calls: [String] = []

    func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState {
        AgentPB.UnitState(active: process > 0 ? "active" : active, mainProcess: process)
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
    func tick() {}
}

/// The steps of one host, with a supervisor that only records its calls.
@Suite struct HostStateTests {
    private static let text =
        "metadata: {name: main}\nspec:\n  hosts:\n    kv1: 10.0.0.1\n    kv2: 10.0.0.2\n    kv3: 10.0.0.3\n"

    private let directory = temporaryDirectory("host-state")
    private let backend = RecordingBackend()
    private let hostState: HostState
    private let inventory: Inventory

    init() throws {
        hostState = HostState(
            AgentPaths(root: directory), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), backend)
        inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
    }

    private func claim(_ id: String, _ epoch: UInt64, takeOver: Bool = false) throws -> AgentPB.AcquireLockResponse {
        try hostState.acquireLock(
            AgentPB.AcquireLockRequest(
                cluster: "main", operation: AgentPB.Operation(id: id, kind: "apply", epoch: epoch), takeOver: takeOver))
    }

    private func header(_ id: String, _ epoch: UInt64) -> AgentPB.StepHeader {
        AgentPB.StepHeader(cluster: "main", operation: id, epoch: epoch)
    }

    private func write(_ ledger: Ledger, _ id: String = "a", _ epoch: UInt64 = 1) throws -> AgentPB.StepResponse {
        try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header(id, epoch), ledger: ledger.json.text()))
    }

    private func control(_ actions: [AgentPB.ControlRequest.Action]) throws -> AgentPB.StepResponse {
        try hostState.control(AgentPB.ControlRequest(header: header("a", 1), actions: actions))
    }

    private func code(_ body: () throws -> some Any) -> GRPCCode? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? GRPCStatus)?.code }
    }

    private func putData() throws { try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member") }

    @Test func `an operation locks the cluster until it ends, and a takeover fences the old owner`() throws {
        #expect(try claim("a", 1).isGranted)
        #expect(try claim("b", 2).heldBy?.id == "a")
        #expect(try !claim("a", 2).isGranted, "not without saying so")
        #expect(try !claim("a", 1, takeOver: true).isGranted, "not with the same epoch")
        #expect(try claim("a", 2, takeOver: true).isGranted)
        let ledger = Ledger.pending(inventory, token: "main-1")
        #expect(code { try write(ledger, "a", 1) } == .aborted)
        #expect(try write(ledger, "a", 2).isChanged)
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header("a", 2), state: "done"))
        #expect(code { try write(ledger, "a", 2) } == .aborted)
        #expect(try claim("b", 3).isGranted)
    }

    @Test func `epochs survive a restart of the agent`() throws {
        #expect(try claim("a", 7).isGranted)
        let again = HostState(hostState.directories, hostState.host, backend)
        let response = try again.acquireLock(
            AgentPB.AcquireLockRequest(
                cluster: "main", operation: AgentPB.Operation(id: "b", kind: "x", epoch: 7), takeOver: true))
        #expect(!response.isGranted && response.epoch == 7)
    }

    @Test func `ledger writes are idempotent, never go backwards, and never switch clusters`() throws {
        _ = try claim("a", 1)
        var ledger = Ledger.pending(inventory, token: "main-1")
        #expect(try write(ledger).isChanged)
        #expect(try !write(ledger).isChanged)
        #expect(code { try write(Ledger.pending(inventory, token: "main-2")) } == .failedPrecondition)
        ledger.state = .active
        ledger.generation = 5
        #expect(try write(ledger).isChanged)
        ledger.generation = 4
        #expect(code { try write(ledger) } == .failedPrecondition)
        ledger.generation = 6
        ledger.state = .pending
        #expect(code { try write(ledger) } == .failedPrecondition, "what was made is not made again")
    }

    @Test func `a server starts only on its own data, and an existing member never on an empty disk`() throws {
        _ = try claim("a", 1)
        #expect(code { try control([.start]) } == .failedPrecondition, "without a ledger")
        var ledger = Ledger.pending(inventory, token: "main-1")
        _ = try write(ledger)
        _ = try control([.enable, .start])
        #expect(backend.calls == ["enable", "start"])
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        _ = try write(ledger)
        #expect(code { try control([.start]) } == .failedPrecondition, "the data is gone")
        try putData()
        _ = try control([.start])
        unlink(directory + "/var/lib/covey/main.identity.json")
        #expect(code { try control([.start]) } == .failedPrecondition, "nobody knows whose data it is")
        #expect(backend.calls == ["enable", "start", "start"])
    }

    /// Writes the WAL that a member with this ID would leave behind.
    private func putLog(_ member: UInt64, _ cluster: UInt64) throws {
        var encoder = WALEncoder()
        var head: [UInt8] = []
        WALEncoder.appendChecksum(0, to: &head)
        encoder.append(WALMemberIdentity(member: MemberID(member), cluster: ClusterID(cluster)), to: &head)
        try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member/wal")
        let name = WALSegmentName(sequence: 0, firstIndex: 0).description
        try FileSystem.write(
            head + [UInt8](repeating: 0, count: 5000), to: directory + "/var/lib/covey/main/member/wal/" + name, mode: 0o600)
    }

    private func activeLedger() -> Ledger {
        var ledger = Ledger.pending(inventory, token: "main-1")
        ledger.state = .active
        ledger.clusterID = "c1"
        for index in ledger.members.indices {
            ledger.members[index].wasStarted = true
            ledger.members[index].id = "a\(index + 1)"
        }
        return ledger
    }

    @Test func `a server is not started on the data of another host's member`() throws {
        _ = try claim("a", 1)
        _ = try write(activeLedger())
        try putLog(0xa2, 0xc1)
        let error = #expect(throws: GRPCStatus.self) { try control([.start]) }
        for word in ["a2", "kv2", "a1", "covey member rebuild kv1"] { #expect(error?.message.contains(word) == true, "\(word)") }
        try putLog(0xa1, 0xc2)
        #expect(code { try control([.start]) } == .failedPrecondition, "another incarnation")
        try putLog(0xa1, 0xc1)
        _ = try control([.start])
        #expect(try FileSystem.exists(directory + "/var/lib/covey/main.identity.json"), "the identity file is restored from the data")
    }

    @Test func `data is reported in the directory that a bootstrap would use, and where it cannot be ruled out`() throws {
        let wanted = Self.text + "  storage: {dataDir: /srv/kv}\n"
        let member = hostState.directories.root + "/srv/kv/member"
        #expect(try !hostState.observe("main", against: wanted).hasData)
        try FileSystem.makeDirectories(member)
        #expect(try hostState.observe("main", against: wanted).hasData)
        // A link to itself fails with ELOOP, which root cannot override as it can permissions.
        try #require(rmdir(member) == 0 && symlink("member", member) == 0)
        #expect(try hostState.observe("main", against: wanted).hasData)
    }

    @Test func `deleted records are restored, discarded ones are not`() throws {
        _ = try claim("a", 1)
        let ledger = activeLedger()
        _ = try write(ledger)
        _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
        try putLog(0xa1, 0xc1)
        func forget(_ path: String) throws { try #require(rename(path, path + ".gone") == 0) }
        try forget(hostState.directories.state)
        #expect(hostState.clusters == ["main"])
        #expect(try hostState.ledger("main") == ledger)
        // If the copy is lost too, the ledger is rebuilt from the server's configuration, which lacks the other members' IDs.
        try forget(hostState.directories.records("main"))
        try forget(hostState.directories.ledgerCopy("main"))
        let found = try hostState.ledger("main")
        #expect(found?.token == "main-1" && found?.state == .active && found?.members.map(\.id) == ["00000000000000a1", "", ""])
        let again = HostState(hostState.directories, hostState.host, backend)
        _ = try again.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "a", kind: "apply", epoch: 1)))
        _ = try again.writeLedger(AgentPB.WriteLedgerRequest(header: header("a", 1)))
        #expect(try again.ledger("main") == nil, "it was given up")
    }

    @Test func `remedies never advise moving data that a server is using`() throws {
        try putLog(0xa1, 0xc1)
        func advice() throws -> String {
            let checks = try hostState.checks.describe(AgentPB.DescribeRequest(cluster: "main")).checks
            return try #require(checks.first { $0.name == "data.empty" }).remedy
        }
        #expect(try advice().contains("mv "))
        backend.process = 4711
        #expect(try advice().contains("do not touch the data"))
    }

    @Test func `data is quarantined only while the server is stopped, and never deleted`() throws {
        _ = try claim("a", 1)
        try putData()
        backend.active = "active"
        func setAside() throws -> AgentPB.StepResponse {
            try hostState.runStep(QuarantineDataStep.self, .init(header: header("a", 1), label: "removed"), by: "operator")
        }
        #expect(code { try setAside() } == .failedPrecondition)
        backend.active = "inactive"
        let place = try setAside().evidence
        #expect(try FileSystem.exists(place + "/member") && !FileSystem.exists(directory + "/var/lib/covey/main/member"))
        #expect(try !setAside().isChanged)
    }

    @Test func `systemd is reloaded when a unit changes, but not for a membership change`() throws {
        backend.name = "systemd"
        _ = try claim("a", 1)
        func render() throws {
            _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
        }
        var ledger = Ledger.pending(inventory, token: "main-1")
        _ = try write(ledger)
        try render()
        #expect(backend.reloads == 1)
        ledger.state = .active
        _ = try write(ledger)
        try render()
        #expect(backend.reloads == 1, "only the server's own file says that the cluster is there")
    }

    @Test func `a reload missed because of an agent crash happens before the next start`() throws {
        backend.name = "systemd"
        _ = try claim("a", 1)
        func render() throws {
            _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
        }
        _ = try write(Ledger.pending(inventory, token: "main-1"))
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
        hostState.cluster("main").server.reloadUnitsIfNeeded()
        #expect(backend.reloads == 0)
        backend.isStale = true
        hostState.cluster("main").server.reloadUnitsIfNeeded()
        #expect(backend.reloads == 1 && !backend.isStale)
        backend.isStale = true
        backend.reloadHelps = false
        for _ in 0..<3 { hostState.cluster("main").server.reloadUnitsIfNeeded() }
        #expect(backend.reloads == 2)
        backend.isStale = false
        hostState.cluster("main").server.reloadUnitsIfNeeded()
        backend.isStale = true
        for _ in 0..<3 { hostState.cluster("main").server.reloadUnitsIfNeeded() }
        #expect(backend.reloads == 3, "once each time it was in order before")
    }

    @Test func `a pending restart is remembered across an agent crash`() throws {
        backend.name = "systemd"
        _ = try claim("a", 1)
        func render(_ text: String) throws {
            _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: text, host: "kv1"))
        }
        _ = try write(Ledger.pending(inventory, token: "main-1"))
        try render(Self.text)
        backend.process = 4711
        let changed = Self.text + "  storage: {quota: 1GiB}\n"
        #expect(try hostState.observe("main", against: changed).needsRestart, "a plan knows it before anything is written")
        #expect(try !hostState.observe("main").needsRestart)
        try render(changed)
        #expect(try hostState.observe("main").needsRestart)
        let again = HostState(hostState.directories, hostState.host, backend)
        #expect(try again.observe("main").needsRestart)
        backend.process = 4712
        #expect(try !again.observe("main").needsRestart, "another process has read them")
    }

    @Test func `only the ledger decides whether a member bootstraps a new cluster`() throws {
        _ = try claim("a", 1)
        func render() throws -> String {
            _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
            return String(decoding: try FileSystem.read(directory + "/etc/covey/main/server.yaml"), as: UTF8.self)
        }
        #expect(code { try render() } == .failedPrecondition)
        var ledger = Ledger.pending(inventory, token: "main-1")
        _ = try write(ledger)
        #expect(try render().contains("initial-cluster-state: \"new\""))
        ledger.state = .active
        _ = try write(ledger)
        #expect(try render().contains("initial-cluster-state: \"existing\""))
    }

    @Test func `only bootstrap clients are admitted until the cluster is active`() throws {
        _ = try claim("a", 1)
        let file = directory + "/etc/covey/main/admitted-clients"
        func render() throws -> String {
            _ = try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
            return String(decoding: try FileSystem.read(directory + "/etc/covey/main/server.yaml"), as: UTF8.self)
        }
        var ledger = Ledger.pending(inventory, token: "main-1")
        _ = try write(ledger)
        #expect(try render().contains("client-admission-file: \"\(file)\""))
        #expect(String(decoding: try FileSystem.read(file), as: UTF8.self) == "root\ncovey-health\n")
        backend.process = 4711
        hostState.cluster("main").admission.open(try hostState.ledger("main"))
        #expect(try FileSystem.exists(file), "it is not there yet")
        ledger.state = .active
        _ = try write(ledger)
        #expect(try FileSystem.exists(file), "an agent that is killed here")
        hostState.cluster("main").admission.open(try hostState.ledger("main"))
        #expect(try !FileSystem.exists(file), "the agent lifts the restriction when it next observes the host")
        #expect(try !render().contains("client-admission-file"))
        #expect(try !hostState.observe("main").needsRestart, "a running server sees for itself that it may open")
    }

    @Test func `no configuration is rendered for data of another engine`() throws {
        _ = try claim("a", 1)
        _ = try write(Ledger.pending(inventory, token: "main-1"))
        func render() throws -> AgentPB.StepResponse {
            try hostState.render(AgentPB.RenderRequest(header: header("a", 1), inventory: Self.text, host: "kv1"))
        }
        try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member/snap")
        try FileSystem.write([], to: directory + "/var/lib/covey/main/member/snap/db", mode: 0o600)
        #expect(code { try render() } == .failedPrecondition)
        #expect(try hostState.observe("main").engine == "etcd")
        try FileSystem.write([], to: directory + "/var/lib/covey/main/member/covey.json", mode: 0o600)
        #expect(try render().isChanged)
    }

    @Test func `cluster names that would escape their directory are rejected`() {
        for name in ["", "..", "../etc", "a/b", "agent", "-x"] {
            #expect(code { try hostState.observe(name) } == .invalidArgument, "\(name)")
        }
    }
}
