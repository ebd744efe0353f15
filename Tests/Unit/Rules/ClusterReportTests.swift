// A cluster's health level, text and exit code, derived from its members' reports.

import Advice
import AgentProtocol
import Inventory
import InventorySupport
import JSON
import Primitives
import TestSupport
import Testing

@testable import Rules

@Suite struct ClusterReportTests {
    private static let month: Int64 = 30 * 86_400
    private static let certificates = ["m1": month, "m2": month, "m3": month]

    private static func facts(_ id: UInt64, leader: UInt64 = 1, applied: UInt64 = 1000, store: Int64 = 66_000) -> MemberView.Facts {
        MemberView.Facts(
            memberID: id, clusterID: 10, leaderID: leader, version: "3.5.21", term: 3, raftIndex: 1000, appliedIndex: applied, revision: 77,
            storeBytes: store, storeBytesInUse: 33_000, isLearner: false, errors: [])
    }

    private static let good = MemberView(health: .healthy, facts: facts(2))
    private static let leading = MemberView(health: .healthy, facts: facts(1))
    private static let down = MemberView(health: .down("Connection refused"))
    private static let silent = MemberView(health: .unknown("TLS: certificate verify failed"))
    private static let leaderless = MemberView(health: .unhealthy("RAFT NO LEADER"), facts: facts(3, leader: 0))

    struct Case: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var views: [MemberView]
        var certificates = ClusterReportTests.certificates
        var ledgerChange: @Sendable (inout Ledger) -> Void = { _ in }
        var name: String
        var exitCode: Int32
        var reason = ""
        var detailed: Int32?
    }

    static let cases: [Case] = [
        Case(testDescription: "healthy", views: [leading, good, good], name: "HEALTHY", exitCode: 0),
        Case(
            testDescription: "one down", views: [leading, down, good], name: "AT-RISK", exitCode: 12,
            reason: "1 of 3 voters are missing; 0 more may fail"),
        Case(
            testDescription: "one is down before it has joined", views: [leading, down, good],
            ledgerChange: { $0.members[1].wasStarted = false }, name: "DEGRADED", exitCode: 11, reason: "m2 has not finished joining"),
        Case(
            testDescription: "two down", views: [leaderless, down, down], name: "NO-QUORUM", exitCode: 13,
            reason: "0 of 3 voters are healthy, 2 are needed"),
        Case(testDescription: "all down", views: [down, down, down], name: "NO-QUORUM", exitCode: 13),
        Case(testDescription: "no certificate can be verified", views: [silent, silent, silent], name: "UNKNOWN", exitCode: 14),
        Case(testDescription: "one is down, two may serve", views: [silent, down, silent], name: "UNKNOWN", exitCode: 14),
        Case(testDescription: "two are down, one may serve", views: [down, silent, down], name: "NO-QUORUM", exitCode: 13),
        Case(testDescription: "one responds without a leader", views: [leaderless, silent, silent], name: "UNKNOWN", exitCode: 14),
        Case(testDescription: "only one is known to serve", views: [good, down, silent], name: "UNKNOWN", exitCode: 14),
        Case(
            testDescription: "no leader", views: [good, good, good], name: "DEGRADED", exitCode: 11,
            reason: "a leader election is in progress"),
        Case(
            testDescription: "behind", views: [leading, MemberView(health: .healthy, facts: facts(2, applied: 749)), good],
            name: "DEGRADED", exitCode: 11, reason: "m2 is 251 entries behind"),
        Case(
            testDescription: "just not behind", views: [leading, MemberView(health: .healthy, facts: facts(2, applied: 750)), good],
            name: "HEALTHY", exitCode: 0),
        Case(
            testDescription: "store nearly full", views: [leading, MemberView(health: .healthy, facts: facts(2, store: 7 << 30)), good],
            name: "AT-RISK", exitCode: 12, reason: "m2: the database uses 7GiB of its 8GiB quota"),
        Case(
            testDescription: "certificate about to expire", views: [leading, good, good],
            certificates: ["m1": month, "m2": 6 * 86_400, "m3": month], name: "AT-RISK", exitCode: 12,
            reason: "m2: its certificate expires in 6 d: covey certs renew m2"),
        Case(
            testDescription: "certificate gone", views: [leading, good, good], certificates: ["m1": month, "m2": -1], name: "AT-RISK",
            exitCode: 12, reason: "m3: its certificate cannot be read: covey certs repair m3"),
        Case(
            testDescription: "another cluster responds", views: [leading, good, good], ledgerChange: { $0.clusterID = "0b" },
            name: "UNKNOWN", exitCode: 14, reason: "cluster ID mismatch: members report a, the cluster record has 0b"),
        Case(
            testDescription: "interrupted bootstrap", views: [leading, good, good], ledgerChange: { $0.state = .pending },
            name: "UNKNOWN", exitCode: 14),
        Case(
            testDescription: "inventory changed", views: [leading, good, good],
            ledgerChange: { $0.digest = InventoryDigest(hex: "00") }, name: "HEALTHY", exitCode: 0, detailed: 10),
    ]

    private func report(_ views: [MemberView], _ certificates: [String: Int64], _ change: (inout Ledger) -> Void = { _ in }) throws
        -> ClusterReport
    {
        let inventory = try inventory(threeMembers)
        var ledger = Ledger.pending(inventory, token: "t-1")
        ledger.state = .active
        ledger.clusterID = "000000000000000a"
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        change(&ledger)
        let named = Dictionary(uniqueKeysWithValues: zip(["m1", "m2", "m3"], views))
        return ClusterReport(inventory, ledger, named, certificates: certificates)
    }

    @Test(arguments: [([-1], false), ([29], true), ([31], false), ([29, 365], false)])
    func `a grant is announced a month before it expires`(daysLeft: [Int64], isAnnounced: Bool) throws {
        let grants = daysLeft.map { AgentPB.IssuedCertificate(ca: "agent", owner: "operator ci", notAfter: Fixture.now + $0 * 86_400) }
        let view = try Fixture.view(of: Fixture.record { $0.issued = grants })
        let report = ClusterReport(try Fixture.document().inventory, view, file: "f", now: UInt64(Fixture.now) * 1_000_000_000)
        #expect(report.notes.contains { $0.contains("the grant of ci expires") } == isAnnounced)
    }

    @Test func `an authentication state that no member has reported counts as neither on nor off`() throws {
        let document = try Fixture.document(spec: "auth: {enabled: true}")
        var view = try Fixture.view(of: Fixture.record { $0.inventory = document })
        func text() -> String { ClusterReport(document.inventory, view, file: "f", now: UInt64(Fixture.now) * 1_000_000_000).text }
        #expect(text().contains("authentication is off"))
        for name in view.members.keys { view.members[name]?.isAuthenticationUnknown = true }
        #expect(!text().contains("authentication is off") && text().contains("NOT CHECKED") && view.members.values.mayLackAuthentication)
        view.members["kv1"]?.isAuthenticationUnknown = false
        view.members["kv1"]?.isAuthenticationEnabled = true
        #expect(!text().contains("authentication") && !view.members.values.mayLackAuthentication)
    }

    @Test(arguments: cases) func `the worst finding determines the health level`(_ example: Case) throws {
        let report = try report(example.views, example.certificates, example.ledgerChange)
        #expect(report.level.name == example.name && report.exitCode == example.exitCode, "\(report.text)")
        #expect(report.detailedExitCode == example.detailed ?? example.exitCode)
        if !example.reason.isEmpty { #expect(report.reasons.contains(example.reason), "\(report.reasons)") }
        if example.name == "HEALTHY" { #expect(report.reasons == []) } else { #expect(report.reasons != []) }
    }

    @Test func `the text output is a table`() throws {
        #expect(
            try report([Self.leading, Self.good, Self.down], Self.certificates).text == """
                t  AT-RISK  voters 3 quorum 2 can lose 0   leader m1 (term 3)   rev 77
                  ! [member.down] m3 is down: Connection refused
                      1 of 3 voters are missing; 0 more may fail
                HOST  ROLE    STATE  VER     TERM  LAG  DB/IN-USE    LEAF  ENDPOINT
                m1    leader  ok     3.5.21  3     -    66 kB/33 kB  30 d  https://127.0.0.1:1001
                m2    voter   ok     3.5.21  3     0    66 kB/33 kB  30 d  https://127.0.0.1:2001
                m3    voter   down   -       -     -    -            30 d  https://127.0.0.1:3001

                """)
    }

    @Test func `the JSON output matches the golden file`() throws {
        let json = try report([Self.leading, Self.good, Self.down], Self.certificates).json
        #expect(Golden.difference(ExternalTools.root + "/Tests/Unit/Rules/Data/status.json", PrettyJSON.text(json)) == nil)
    }

    @Test func `a single member is healthy with zero failure tolerance`() throws {
        let inventory = try inventory("metadata: {name: t}\nspec: {hosts: {m1: 127.0.0.1}, supervisor: processes}")
        let report = ClusterReport(inventory, nil, ["m1": Self.leading], certificates: nil)
        #expect(report.level == .healthy && report.tolerance == 0)
    }

    @Test(arguments: [(2, 1, false), (2, 0, true), (3, 2, false), (3, 1, true)])
    func `voters that tolerate fewer failures than the policy requires are degraded`(voters: Int, required: Int, isHealthy: Bool) throws {
        let hosts = (1...voters).map { "m\($0): 10.0.0.\($0)" }.joined(separator: ", ")
        let inventory = try inventory("metadata: {name: t}\nspec: {hosts: {\(hosts)}, policy: {minTolerance: \(required)}}")
        let report = ClusterReport(inventory, nil, ["m1": Self.leading, "m2": Self.good, "m3": Self.good], certificates: nil)
        #expect(
            report.reasons.contains { $0.contains("minTolerance") } != isHealthy && (report.level == .healthy) == isHealthy,
            "\(report.text)")
    }

    // MARK: The ledger defines the membership

    private static let spare = """
        metadata: {name: t}
        spec:
          hosts: {m1: 10.0.0.1, m2: 10.0.0.2, m3: 10.0.0.3, m4: {address: 10.0.0.4, role: spare}}
        """

    /// m2 was replaced by m4; the inventory was left as it was.
    private func replaced(_ views: [String: MemberView]) throws -> ClusterReport {
        let inventory = try inventory(Self.spare)
        var evidence = ClusterReport.Observations()
        evidence.ledger = Ledger(
            cluster: "t", state: .active, token: "t-1", clusterID: "0a", generation: 4, digest: inventory.digest,
            members: ["m1", "m3", "m4"].map { .init(name: $0, peerURL: "https://10.0.0.\($0.dropFirst()):2380", wasStarted: true) })
        return ClusterReport(inventory, evidence, views)
    }

    @Test func `a replaced host is reported as drift, not as down`() throws {
        let report = try replaced(["m1": Self.leading, "m3": Self.good, "m4": Self.good])
        #expect(report.level == .healthy && report.voters == 3 && report.tolerance == 1 && report.detailedExitCode == 10, "\(report.text)")
        #expect(report.rows.map(\.role) == ["leader", "spare", "voter", "voter"])
        #expect(report.drift.count == 2 && report.drift[0].contains("m2 is not a member") && report.drift[1].contains("write role: voter"))
    }

    @Test func `a member that is missing from the inventory is shown and counted`() throws {
        let inventory = try inventory("metadata: {name: t}\nspec: {hosts: {m1: 10.0.0.1, m3: 10.0.0.3}, policy: {evenVoters: true}}")
        var evidence = ClusterReport.Observations()
        evidence.ledger = Ledger(
            cluster: "t", state: .active, token: "t-1", generation: 1, digest: inventory.digest,
            members: ["m1", "m3", "m4"].map { .init(name: $0, peerURL: "https://10.0.0.\($0.dropFirst()):2380", wasStarted: true) })
        let report = ClusterReport(inventory, evidence, ["m1": Self.leading, "m3": Self.good, "m4": Self.down])
        #expect(report.level == .atRisk && report.voters == 3 && report.votersHealthy == 2)
        #expect(report.rows.last?.host.address == "10.0.0.4" && report.rows.last?.host.peerPort == 2380)
        #expect(report.drift.contains { $0.contains("m4 (https://10.0.0.4:2380)") })
    }

    @Test func `two hosts that a recovery has lost are removed together`() throws {
        let inventory = try inventory(Self.spare)
        var evidence = ClusterReport.Observations(unreachableAgents: ["m2", "m3"])
        evidence.votersInEffect = 3
        evidence.ledger = Ledger(
            cluster: "t", state: .active, token: "t-1", generation: 1, digest: inventory.digest,
            members: [.init(name: "m1", peerURL: "https://10.0.0.1:2380", wasStarted: true)])
        let text = ClusterReport(inventory, evidence, ["m1": Self.leading]).text
        #expect(text.contains("covey member remove m2 m3") && !text.contains("covey member replace"), "\(text)")
    }

    @Test func `the state is unknown if nothing is reachable`() throws {
        let inventory = try inventory(Self.spare)
        let evidence = ClusterReport.Observations(unreachableAgents: ["m1", "m2", "m3"])
        let report = ClusterReport(inventory, evidence, ["m1": Self.silent, "m2": Self.silent, "m3": Self.silent])
        #expect(report.level == .unknown && report.exitCode == 14)
    }

    @Test func `a member with an unreachable agent makes the cluster degraded`() throws {
        let inventory = try inventory(Self.spare)
        func report(_ silent: Set<String>) -> ClusterReport {
            let evidence = ClusterReport.Observations(unreachableAgents: silent)
            return ClusterReport(inventory, evidence, ["m1": Self.leading, "m2": Self.good, "m3": Self.good])
        }
        #expect(report(["m4"]).level == .healthy && report(["m4"]).notes == ["the agent on m4 is unreachable"], "it has no member")
        for silent in [["m2"], ["m1", "m2", "m3", "m4"]] as [Set<String>] {
            let report = report(silent)
            #expect(report.exitCode == 11 && report.reasons.first?.contains("are not monitored") == true, "\(report.text)")
        }
    }

    @Test func `applying an outdated inventory is not suggested`() throws {
        let inventory = try inventory(Self.spare)
        var evidence = ClusterReport.Observations()
        evidence.ledger = Ledger(
            cluster: "t", state: .active, token: "t-1", generation: 9, digest: InventoryDigest(hex: "00"),
            members: ["m1", "m2", "m3"].map { .init(name: $0, peerURL: "https://10.0.0.\($0.dropFirst()):2380", wasStarted: true) })
        func drift() -> String {
            ClusterReport(inventory, evidence, ["m1": Self.leading, "m2": Self.good, "m3": Self.good]).drift.joined(separator: "\n")
        }
        #expect(drift().contains("applies it"))
        evidence.generationInEffect = 4
        #expect(drift().contains("older than the one in effect") && !drift().contains("applies it"), "\(drift())")
    }

    @Test func `a slow disk puts the cluster at risk`() throws {
        let inventory = try inventory(Self.spare)
        func report(_ milliseconds: UInt64) -> ClusterReport {
            var evidence = ClusterReport.Observations()
            evidence.syncTimes = ["m3": milliseconds * 1_000_000]
            return ClusterReport(inventory, evidence, ["m1": Self.leading, "m2": Self.good, "m3": Self.good])
        }
        let quick = report(25)
        #expect(quick.level == .healthy && quick.text.contains("FSYNC99") && quick.text.contains("25 ms"), "\(quick.text)")
        let slow = report(26)
        #expect(slow.level == .atRisk && slow.exitCode == 12, "\(slow.text)")
        #expect(slow.reasons.contains { $0.hasPrefix("m3: its disk is slow") }, "\(slow.text)")
    }

    @Test func `host findings are a risk, while drift and local overrides are only reported`() throws {
        let inventory = try inventory(Self.spare)
        func report(_ change: (inout ClusterReport.Observations) -> Void) -> ClusterReport {
            var evidence = ClusterReport.Observations()
            change(&evidence)
            return ClusterReport(inventory, evidence, ["m1": Self.leading, "m2": Self.good, "m3": Self.good])
        }
        let ill = report { $0.problems = [Symptom(.init(.disk), on: "m2", .atRisk, "m2: its disk is full")] }
        #expect(ill.level == .atRisk && ill.reasons == ["m2: its disk is full"], "\(ill.text)")
        let differs = report { $0.differences = ["m2": ["server.yaml is missing"]] }
        #expect(differs.level == .healthy && differs.exitCode == 0 && differs.detailedExitCode == 10, "\(differs.text)")
        let own = report { $0.localSettings = ["m3": ["/etc/covey/t/server.d/a.yaml (log-level)"]] }
        #expect(own.level == .healthy && own.detailedExitCode == 0 && own.notes.first?.contains("m3 has local overrides") == true)
    }

    @Test func `a partial upgrade is reported with how to finish or revert it`() throws {
        let all = ["m1": Self.leading, "m2": Self.good, "m3": Self.good]
        func drift(_ releases: [String: String]) throws -> [String] {
            var evidence = ClusterReport.Observations()
            evidence.releases = releases.mapValues { .init(runs: $0, next: $0) }
            return ClusterReport(try inventory(Self.spare), evidence, all).drift
        }
        #expect(try drift(["m1": "1.0-a", "m2": "1.0-a", "m3": ""]).isEmpty)
        #expect(
            try drift(["m1": "1.0-a", "m2": "1.1-b", "m3": "1.0-a"])
                == [
                    "members run different releases (m1, m3 1.0-a; m2 1.1-b): finish with covey upgrade, "
                        + "or revert with covey release rollback"
                ])
    }

    @Test func `quorum loss names the members that can restore it`() throws {
        let report = try report([Self.leaderless, Self.down, Self.down], Self.certificates)
        #expect(
            report.reasons.contains("to restore quorum, bring back 1 of: m2, m3. If that is impossible: covey recover plan"),
            "m1 is there and waits")
        let split = try self.report([Self.leaderless, Self.leaderless, Self.leaderless], Self.certificates)
        #expect(
            split.reasons.contains { $0.hasPrefix("3 of 3 are reachable but do not serve") }, "no member is down: \(split.reasons)"
        )
    }

    typealias ViewChange = @Sendable (inout ClusterView) throws -> Void
    private static let hosted: [(reason: String, remedy: Remedy, change: ViewChange)] = [
        ("operation op of operator is open", .resume(operation: "op"), { try $0.edit { $0.open() } }),
        ("closed to clients", .apply, { try $0.edit { $0.membership?.isClosed = true } }),
        ("which a second recovery started", .apply, { $0.forks = [.init(token: "other", clusterId: 8)] }),
        ("the clock of kv2 is 25 d ahead", .synchronizeClock(host: "kv2"), { $0.agents["kv2"]?.wallClock += 25 * 86_400_000_000_000 }),
        ("kv2: disk full", .checkDisk(host: "kv2"), { $0.agents["kv2"]?.recordProblem = "disk full" }),
        (
            "kv2: bad lock", .apply,
            {
                $0.agents["kv2"]?.recordProblem = "bad lock"
                $0.agents["kv2"]?.isRecordDamaged = true
            }
        ),
        ("kv2: its data is gone", .rebuild(host: "kv2"), { $0.erase("kv2") }),
        (
            "kv2: port 2379", .findListeners(host: "kv2"),
            { $0.agents["kv2"]?.problems = [.init(name: HealthProblem.portInUse.rawValue, verdict: .fail, evidence: "port 2379")] }
        ),
        ("kv1 is still connected to its member", .replace(host: "kv2", with: "kv4"), { $0.disconnect("kv2") }),
        (
            "kv2 may be down", .replace(host: "kv2", with: "kv4"),
            {
                $0.disconnect("kv2")
                for host in ["kv1", "kv3"] { $0.members[host]?.peers?.remove(102) }
            }
        ),
        ("kv2 cannot renew", .renewCertificates(host: "kv2"), { $0.agents["kv2"]?.intermediates[0].problem = "does not cover 10.0.0.2" }),
        ("kv3 is not connected to all other voters", .show(.connections), { $0.members["kv3"]?.peers = [] }),
        ("kv4 is no longer a member, but its server is running", .apply, { try $0.leaveFormerMember(on: "kv4") }),
    ]

    @Test func `each problem of a hosted cluster comes with its remedy`() throws {
        func report(_ view: ClusterView) throws -> ClusterReport {
            ClusterReport(try Fixture.document().inventory, view, file: Remedy.defaultFile, now: UInt64(Fixture.now) * 1_000_000_000)
        }
        #expect(try report(Fixture.view()).level == .healthy)
        for (reason, remedy, change) in Self.hosted {
            var view = try Fixture.view()
            try change(&view)
            let report = try report(view)
            #expect(report.level > .healthy && report.level < .noQuorum && report.remedies.contains(remedy), "\(report.text)")
            #expect(report.reasons.contains { $0.contains(reason) }, "\(report.text)")
        }
    }

    @Test func `an unfinished recovery is reported first, and its consequences are not offered for repair`() throws {
        var view = try Fixture.view()
        try view.edit {
            $0.open()
            $0.operation?.kind = AgentPB.Operation.recoveryKind
            $0.membership?.members.removeLast(2)
        }
        view.members = view.members.mapValues { _ in Self.down }
        view.agents["kv1"]?.problems = [.init(name: HealthProblem.foreignData.rawValue, verdict: .fail, evidence: "other data")]
        let report = ClusterReport(
            try Fixture.document().inventory, view, file: Remedy.defaultFile, now: UInt64(Fixture.now) * 1_000_000_000)
        #expect(report.reasons.first?.contains("covey op resume op") == true, "\(report.text)")
        #expect(!report.remedies.contains(.rebuild(host: "kv1")), "\(report.text)")
    }

    @Test func `watch output has one line per change`() throws {
        let all = ["m1": Self.leading, "m3": Self.good, "m4": Self.good]
        let first = try replaced(all)
        #expect(first.changes(since: nil).first == "t  HEALTHY  voters 3 healthy 3 can lose 1")
        #expect(first.changes(since: nil).contains("m2  not a member"))
        #expect(first.changes(since: first).isEmpty)
        let second = try replaced(all.merging(["m4": Self.down]) { $1 })
        let lines = second.changes(since: first)
        #expect(lines.prefix(2) == ["t  AT-RISK  voters 3 healthy 2 can lose 0", "m4  down"], "\(lines)")
    }
}
