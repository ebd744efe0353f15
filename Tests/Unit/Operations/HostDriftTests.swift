import Crypto
import GRPC
import Glibc
import Inventory
import InventorySupport
import Linux
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

/// Changes that somebody made to a host by hand are found, shown and repaired, with a restart only where one is needed.
@Suite struct HostDriftTests {
    private static let text = "metadata: {name: main}\nspec:\n  hosts:\n    kv1: 10.0.0.1\n    kv2: 10.0.0.2\n    kv3: 10.0.0.3\n"

    private let directory = temporaryDirectory("drift")
    private let backend = RecordingBackend()
    private let hostState: HostState
    private let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 1)
    private var configuration: String { directory + "/etc/covey/main/server.yaml" }
    private var dropIn: String { directory + "/etc/systemd/system/covey-server@main.service.d/50-inventory.conf" }

    /// A member that runs, with all its files.
    init() throws {
        backend.name = "systemd"
        hostState = HostState(AgentPaths(root: directory), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), backend)
        _ = try hostState.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "a", kind: "apply", epoch: 1)))
        let inventory = try inventory(Self.text)
        var ledger = Ledger.pending(inventory, token: "main-1")
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        _ = try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header, ledger: ledger.json.text()))
        try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member/wal")
        try render()
        backend.process = 4711
        #expect(try files() == [])
    }

    @discardableResult
    private func render(_ text: String = text) throws -> AgentPB.StepResponse {
        try hostState.render(AgentPB.RenderRequest(header: header, inventory: text, host: "kv1"))
    }

    private func files(against text: String = "") throws -> [AgentPB.HostDifference] {
        try hostState.observe("main", against: text).differences.filter { $0.kind == .file }
    }

    private func read(_ path: String) throws -> String { String(decoding: try FileSystem.read(path), as: UTF8.self) }
    private func write(_ text: String, to path: String) throws {
        if let slash = path.lastIndex(of: "/") { try FileSystem.makeDirectories(String(path[..<slash])) }
        try FileSystem.write(Array(text.utf8), to: path, mode: 0o644)
    }

    @Test func `an edited file is diffed by setting and rewritten, without restarting a server that never read it`() throws {
        let good = try read(configuration)
        try write(
            good.split(separator: "\n").map { $0.hasPrefix("quota-") ? "quota-backend-bytes: 7" : $0 }.joined(separator: "\n"),
            to: configuration)
        let found = try files()
        #expect(found.map(\.what) == ["/etc/covey/main/server.yaml"])
        #expect(found.first?.lines == ["- quota-backend-bytes: 7", "+ quota-backend-bytes: 8589934592"], "\(found)")
        #expect(found.first?.sentence == "/etc/covey/main/server.yaml differs in: quota-backend-bytes")
        #expect(try !hostState.observe("main").needsRestart, "it began with what belongs there")
        #expect(try render().isChanged)
        #expect(try files() == [])
        #expect(try read(configuration) == good)
        #expect(try !hostState.observe("main").needsRestart)
    }

    @Test func `a server started with an edited file needs a restart after the file is repaired`() throws {
        try write(try read(dropIn) + "LimitCORE=infinity\n", to: dropIn)
        backend.process = 4712
        #expect(try files().first?.lines == ["- [Service] LimitCORE=infinity"])
        #expect(try hostState.observe("main").needsRestart)
        try render()
        #expect(try files() == [])
        #expect(try hostState.observe("main").needsRestart)
        backend.process = 4713
        #expect(try !hostState.observe("main").needsRestart)
    }

    @Test func `a missing file and an overriding unit are repaired without deleting anything`() throws {
        unlink(configuration)
        let units = directory + "/etc/systemd/system"
        try write("[Service]\nExecStart=/bin/true\n", to: units + "/covey-server@main.service")
        #expect(
            try files().map(\.what) == [
                "/etc/covey/main/server.yaml is missing",
                "/etc/systemd/system/covey-server@main.service overrides the packaged unit",
            ])
        backend.reloads = 0
        try render()
        #expect(try files() == [])
        #expect(backend.reloads == 1)
        #expect(try FileSystem.namesIfExists(in: units).contains { $0.hasPrefix("covey-server@main.service.set-aside-") })
    }

    @Test func `host-specific settings are kept, reported, and activated by apply`() throws {
        let place = directory + "/etc/covey/main/server.d/10-site.yaml"
        try write("log-level: debug\npeer-transport-security:\n  allowed-cn: \"a b\"\n", to: place)
        #expect(try files().first?.lines.prefix(2) == ["- log-level: \"info\"", "+ log-level: debug"])
        #expect(try hostState.observe("main").needsRestart)
        try render()
        let written = try read(configuration)
        #expect(
            written.contains("log-level: debug\n") && !written.contains("log-level: \"info\"")
                && written.contains("  allowed-cn: \"a b\"\n"))
        #expect(try files() == [])
        let own = try hostState.observe("main").localSettings
        #expect(own == ["/etc/covey/main/server.d/10-site.yaml (log-level, peer-transport-security.allowed-cn)"])

        for (wrong, expected) in [
            ("name: other\n", "10-site.yaml:1: name affects the member's identity"), ("a: b: c\n", "10-site.yaml:1: "),
            ("- x\n", "settings are written as NAME: VALUE"),
        ] {
            try write(wrong, to: place)
            let found = try files()
            try #require(found.count == 1, "\(found)")
            #expect(found[0].what.contains(expected) && !found[0].remedy.isEmpty, "\(found)")
            #expect(throws: GRPCStatus.self) { try render() }
            #expect(try read(configuration) == written, "nothing was changed")
        }
        // A file that the server itself would reject.
        try write("no-such-setting: 1\n", to: place)
        hostState.validateConfiguration = {
            String(decoding: $0, as: UTF8.self).contains("no-such") ? "there is no setting no-such-setting" : nil
        }
        #expect(throws: GRPCStatus.self) { try render() }
        #expect(try read(configuration) == written)
    }

    @Test(.enabled(if: geteuid() == 0, "needs root"))
    func `wrong file permissions and ownership are detected and repaired`() throws {
        let data = directory + "/var/lib/covey/main/member"
        hostState.serverOwner = (4711, 4711)
        try render()
        #expect(try files() == [])
        // Data restored by root with `cp -r`, and permissions restricted with `chmod -R`.
        try write("x", to: data + "/wal/0.wal")
        for path in [directory + "/etc/covey/main", configuration] { chmod(path, 0o700) }
        let found = try files().map(\.what)
        #expect(
            found == [
                "the server cannot read /etc/covey/main",
                "/var/lib/covey/main/member/wal/0.wal is not owned by the server's user",
            ], "\(found)")
        #expect(try render().isChanged)
        #expect(try files() == [])
        var status = stat()
        #expect(stat(data + "/wal/0.wal", &status) == 0 && status.st_uid == 4711)
    }

    @Test func `an unreadable file is a finding until it is repaired`() throws {
        let note = directory + "/var/lib/covey/main/member/damaged"
        try FileSystem.makeDirectories(note)
        let seen = try hostState.observe("main").problems
        #expect(seen.map(\.name) == ["file.unreadable"] && seen[0].evidence.contains(note), "\(seen)")
        try FileSystem.removeEmptyDirectory(note)
        #expect(try hostState.observe("main").problems == [])
    }

    @Test func `an unreadable operation record does not release the lock`() throws {
        let record = hostState.directories.operation("main")
        try FileSystem.remove(record)
        try FileSystem.makeDirectories(record)
        let request = AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "other", kind: "apply", epoch: 99))
        let error = #expect(throws: GRPCStatus.self) { try hostState.acquireLock(request, by: "operator") }
        #expect(error?.message.contains("read \(record)") == true)
        #expect(try hostState.observe("main").problems.map(\.name) == ["file.unreadable"])
    }

    @Test func `data that is older than the acknowledged writes is reported`() throws {
        let hosted = hostState.cluster("main")
        #expect(try hostState.observe("main").problems == [])
        try write("7\n", to: directory + "/var/lib/covey/main/member/fenced")
        let seen = try hostState.observe("main").problems
        #expect(seen.map(\.name) == ["data.old"] && seen[0].remedy.contains("covey recover plan"), "\(seen)")
        hosted.health.logChanges(try hostState.observe("main"))
        #expect(hosted.loggedFindings.contains("data.old"))
    }

    @Test func `a plan shows its changes in advance`() throws {
        let changed = Self.text + "  storage: {quota: 1GiB}\n"
        #expect(try files(against: changed).first?.lines == ["- quota-backend-bytes: 8589934592", "+ quota-backend-bytes: 1073741824"])
        #expect(try hostState.observe("main", against: changed).needsRestart)
        #expect(try files() == [])
    }

    @Test func `drift of the unit and the certificates is detected`() throws {
        let seen = try hostState.observe("main")
        let what = Set(seen.differences.map(\.what))
        #expect(what.contains("the server unit is not enabled, so it will not start at boot"))
        #expect(what.contains("certificate server: is missing"), "\(what)")
        backend.process = 0
        #expect(try hostState.observe("main").differences.map(\.what).contains("the server is stopped"))
    }

    @Test func `missing data under a running server is logged once, and again when resolved`() throws {
        let data = directory + "/var/lib/covey/main/member"
        #expect(try hostState.observe("main").problems == [])
        rename(data, data + ".away")
        let seen = try hostState.observe("main")
        #expect(seen.problems.map(\.name) == ["data.gone"] && seen.problems[0].evidence.contains("the server is still running"))
        hostState.cluster("main").health.logChanges(seen)
        #expect(hostState.cluster("main").loggedFindings.contains("data.gone") == true)
        rename(data + ".away", data)
        hostState.cluster("main").health.logChanges(try hostState.observe("main"))
        #expect(hostState.cluster("main").loggedFindings.contains("data.gone") == false)
    }

    @Test func `quarantined data is reported as missing only after the operation has ended`() throws {
        let data = directory + "/var/lib/covey/main/member"
        backend.process = 0
        rename(data, data + ".removed")
        #expect(try hostState.observe("main").problems == [])
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header, state: "done"))
        #expect(try hostState.observe("main").problems.map(\.name) == ["data.gone"])
    }

    // MARK: Plans

    private func plan(_ change: (inout [String: ChangePlan.ObservedState]) -> Void) throws -> ChangePlan {
        let inventory = try inventory(Self.text)
        var ledger = Ledger.pending(inventory, token: "main-1")
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        var seen: [String: ChangePlan.ObservedState] = [:]
        for host in inventory.hosts {
            seen[host.name] = .init(ledger: ledger, hasData: true, isHealthy: true, inventoryDigest: inventory.digest.hex)
        }
        change(&seen)
        return try ChangePlan.decide(.init(inventory: inventory), seen)
    }

    @Test func `a plan has repair steps for drift beyond files, and no unnecessary restart`() throws {
        let edited = AgentPB.HostDifference(kind: .file, what: "/etc/x", lines: ["- a: 1", "+ a: 2"])
        let files = try plan { seen in for name in ["kv1", "kv3"] { seen[name]?.differences = [edited] } }
        #expect(files.kind == .refresh && files.steps.map(\.action) == [.render])
        let text = files.text(try inventory(Self.text))
        #expect(text.contains("  ~ kv1, kv3  /etc/x\n      - a: 1\n      + a: 2\n"), "\(text)")
        let masked = try plan { seen in
            seen["kv2"]?.differences = [
                .init(kind: .unit, what: "the server unit is masked"), .init(kind: .certificate, what: "certificate peer: is missing"),
            ]
            seen["kv3"]?.needsRestart = true
        }
        #expect(masked.steps.map(\.action) == [.render, .repair("kv2", HostRepair(certificates: true, unit: true)), .restart])
    }

    @Test func `drift that apply cannot repair is not reported as healthy`() throws {
        let foreign = AgentPB.HostDifference(kind: .certificate, what: "certificate server: has expired", remedy: "replace it in /etc/pki")
        let plan = try plan { $0["kv1"]?.differences = [foreign] }
        #expect(plan.kind == .nothing)
        let text = plan.text(try inventory(Self.text))
        #expect(!text.contains("Nothing to do") && text.contains("replace it in /etc/pki"), "\(text)")
        #expect(throws: ChangePlan.Refusal.self) { _ = try self.plan { $0["kv2"]?.hasData = false } }
        let wrong = AgentPB.HostDifference(kind: .file, what: "a.yaml:1: no", remedy: "correct it on kv1")
        #expect(throws: ChangePlan.Refusal.self) { _ = try self.plan { $0["kv1"]?.differences = [wrong] } }
    }
}
