import AgentProtocol
import BackupModel
import Inventory
import InventorySupport
import Protobuf
import Testing

@testable import Rules

/// The safety checks for membership changes, without I/O. All pass for a healthy cluster, and each fails for one particular problem.
@Suite struct SafetyCheckTests {
    private static let month: Int64 = 30 * 86_400

    private static func listed(_ number: Int, learner: Bool = false) -> AgentPB.ListedMember {
        AgentPB.ListedMember(id: UInt64(number), name: "kv\(number)", peerUrl: "https://10.0.0.\(number):2380", isLearner: learner)
    }

    private static func voter() -> SafetyFacts.Voter {
        SafetyFacts.Voter(
            leaderID: 1, version: "3.5.21", members: [listed(1), listed(2), listed(3)], hash: .init(value: "5d", compacted: 7),
            alarms: [], storeBytes: 1 << 20, certificates: ["server": month, "peer": month])
    }

    private static func facts() -> SafetyFacts {
        let host = SafetyFacts.Host(agentVersion: "1.0", freeBytes: 50 << 30, diskBytes: 100 << 30, syncTime: 3_000_000)
        return SafetyFacts(
            voters: ["kv1": voter(), "kv2": voter(), "kv3": voter()],
            hosts: ["kv1": host, "kv2": host, "kv3": host, "kv4": host], hashRevision: 9)
    }

    private func context(resuming: Bool = false) throws -> SafetyCheckContext {
        let inventory = try inventory(
            "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3, kv4: {address: 10.0.0.4, role: spare}}\n"
        )
        var ledger = Ledger.pending(inventory, token: "t")
        ledger.state = .active
        for number in 1...3 { ledger.update("kv\(number)") { ($0.id, $0.wasStarted) = ("\(number)", true) } }
        return SafetyCheckContext(inventory: inventory, ledger: ledger, joining: ["kv4"], leaving: ["kv2"], isResuming: resuming)
    }

    @Test func `an election since the first observation fails the QUORUM check`() throws {
        var (context, facts) = (try context(), Self.facts())
        for name in facts.voters.keys { facts.voters[name]?.term = 7 }
        func quorum() -> SafetyCheckResult? { context.verdicts(facts).first { $0.check == .quorum } }
        #expect(quorum()?.passes == true && quorum()?.evidence.hasSuffix("one leader, term 7") == true)
        context.termBefore = 7
        #expect(quorum()?.passes == true)
        facts.voters["kv3"]?.term = 8
        #expect(quorum()?.passes == false && quorum()?.evidence == "a leader election just occurred (term 7, now 8)")
        facts.voters["kv3"]?.isHealthy = false
        #expect(quorum()?.passes == true, "an unhealthy member's term is ignored")
    }

    @Test func `a member whose data differs may leave, unless it leads or only one other stays`() throws {
        var facts = Self.facts()
        facts.voters["kv2"]?.hash?.value = "5e"
        func hash() throws -> SafetyCheckResult? { try context().verdicts(facts).first { $0.check == .hash } }
        #expect(try hash()?.passes == true)
        for name in facts.voters.keys { facts.voters[name]?.leaderID = 2 }
        #expect(try hash()?.passes == false, "the newcomer would get its data")
        for name in facts.voters.keys { facts.voters[name]?.leaderID = 1 }
        facts.voters["kv3"]?.isHealthy = false
        #expect(try hash()?.passes == false, "two members cannot show which one is right")
    }

    @Test func `a slow disk refuses neither a repair, nor a host that is like the others`() throws {
        func passes(_ change: (inout SafetyFacts) -> Void) throws -> Bool? {
            var facts = Self.facts()
            facts.hosts["kv4"]?.syncTime = 40_000_000
            change(&facts)
            return try context().verdicts(facts).first { $0.check == .disk }?.passes
        }
        #expect(try passes { _ in } == false)
        #expect(try passes { $0.voters["kv2"]?.isHealthy = false } == true)
        #expect(try passes { $0.hosts["kv3"]?.syncTime = 30_000_000 } == true)
    }

    @Test func `an unsynchronized clock is reported but passes`() throws {
        var facts = Self.facts()
        func clock() throws -> SafetyCheckResult? { try context().verdicts(facts).first { $0.check == .clock } }
        #expect(try clock()?.evidence == "within 0 ms")
        for name in ["kv2", "kv1"] { facts.hosts[name]?.isClockSynchronized = false }
        #expect(try clock()?.passes == true)
        #expect(try clock()?.evidence == "within 0 ms; clock is not NTP-synchronized on kv1, kv2")
    }

    @Test func `a new operation waits 30 seconds after an election, and a resumed one does not`() throws {
        var facts = Self.facts()
        func wait(resuming: Bool = false) throws -> Int64? { try context(resuming: resuming).secondsUntilQuiet(facts) }
        #expect(try wait() == nil, "none was seen")
        for (age, left) in [(0, 30), (12, 18), (29, 1)] as [(Int64, Int64)] {
            facts.sinceElection = age
            #expect(try wait() == left)
            let verdict = try context().verdicts(facts).first { $0.check == .quorum }
            #expect(verdict?.passes == false)
            #expect(verdict?.evidence.contains("leader election \(age) s ago") == true, "\(verdict?.evidence ?? "")")
            #expect(try wait(resuming: true) == nil)
            #expect(try context(resuming: true).verdicts(facts).first { $0.check == .quorum }?.passes == true)
        }
        facts.sinceElection = 30
        #expect(try wait() == nil)
    }

    @Test func `lag must settle for ten seconds, except for leaving members and resumed operations`() throws {
        var facts = Self.facts()
        func caughtUp(_ context: SafetyCheckContext) -> SafetyCheckResult? { context.verdicts(facts).first { $0.check == .caughtUp } }
        #expect(try context().waits(facts).isEmpty)
        facts.laggingVoters = [.init(name: "kv3", lag: 400, seconds: 3), .init(name: "kv1", lag: 300, seconds: 6)]
        let wait = try #require(try context().waits(facts).first)
        #expect(wait.check == .caughtUp && wait.seconds == 7)
        #expect(wait.text == "kv3 was 400 entries behind 3 s ago; waiting 7 s for replication lag to settle")
        #expect(try caughtUp(context())?.passes == false)
        #expect(try caughtUp(context())?.evidence == "kv3 was 400 entries behind 3 s ago")
        #expect(try context(resuming: true).waits(facts).isEmpty)
        #expect(try caughtUp(context(resuming: true))?.passes == true)
        var restart = try context()
        restart.restarting = "kv3"
        #expect(restart.waits(facts).map(\.seconds) == [4], "another one was behind, too")
        facts.laggingVoters.removeLast()
        #expect(restart.waits(facts).isEmpty && caughtUp(restart)?.passes == true)
        facts.laggingVoters = [.init(name: "kv2", lag: 400, seconds: 3)]
        #expect(try context().waits(facts).isEmpty, "it leaves")
        facts.laggingVoters.append(.init(name: "kv3", lag: 300, seconds: 6))
        #expect(try context().waits(facts).map(\.seconds) == [4], "a leaving member does not mask another one's lag")
        facts.laggingVoters = [.init(name: "kv3", lag: 400, seconds: 10)]
        #expect(try context().waits(facts).isEmpty && caughtUp(context())?.passes == true)
        facts.voters["kv3"]?.lag = 251
        #expect(try context().waits(facts).map(\.text) == ["kv3 is 251 entries behind; waiting 10 s for it to catch up"])
        #expect(
            try caughtUp(context(resuming: true))?.evidence == "kv3 is 251 entries behind", "current lag also fails a resumed operation")
        #expect(restart.waits(facts).isEmpty)
        facts.sinceElection = 4
        facts.voters["kv3"]?.lag = 0
        facts.laggingVoters = [.init(name: "kv3", lag: 400, seconds: 0)]
        #expect(try context().waits(facts).map(\.seconds) == [26, 10], "both waits are reported")
    }

    @Test func `a long list of failed connections is shortened`() throws {
        var facts = Self.facts()
        facts.connectivity = .init(tried: 40, closed: (1...9).map { "kv\($0) does not reach kv4 port 2378: refused" })
        let verdict = try #require(try context().verdicts(facts).first { $0.check == .certificates })
        #expect(!verdict.passes)
        #expect(verdict.evidence.hasSuffix("kv6 does not reach kv4 port 2378: refused; and 3 more"), "\(verdict.evidence)")
        #expect(verdict.next.hasSuffix("covey host preflight"))
        facts.connectivity.failures = []
        let good = try #require(try context().verdicts(facts).first { $0.check == .certificates })
        #expect(good.passes && good.evidence == "valid for 30 d or more, 40 connections between hosts verified")
    }

    @Test func `two missed backups fail the BACKUP check, and one does not`() throws {
        var context = try context()
        context.inventory = try inventory(
            "metadata: {name: main}\nspec:\n  backup: {targets: {near: /srv/backup}}\n  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, "
                + "kv3: 10.0.0.3}\n"
        )
        let (schedule, start) = (try BackupSchedule("hourly"), BackupTimestamp(seconds: 1_797_595_200))
        func passes(minutes: Int64) -> Bool? {
            var facts = Self.facts()
            let report = BackupReport(cluster: "main", since: start, written: start)
            facts.backups = SafetyFacts.Backups(report, schedule, now: BackupTimestamp(seconds: start.seconds + 60 * minutes))
            return context.verdicts(facts).first { $0.check == .backup }?.passes
        }
        #expect(passes(minutes: 59) == true && passes(minutes: 149) == true && passes(minutes: 151) == false)
        #expect(SafetyCheck.backup.canBeOverridden)
    }

    @Test func `a check with nothing to evaluate is shown as informational`() throws {
        let report = SafetyCheckReport(verdicts: try context().verdicts(Self.facts()), overrides: SafetyCheckOverrides())
        let line = report.text.split(separator: "\n").first { $0.hasPrefix("BACKUP") }
        #expect(line?.contains("  -  ") == true, "\(report.text)")
        #expect(report.refusals.isEmpty)
    }

    struct Case: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var check: SafetyCheck
        var evidence: String
        var change: @Sendable (inout SafetyFacts) -> Void

        init(_ check: SafetyCheck, _ evidence: String, _ change: @escaping @Sendable (inout SafetyFacts) -> Void) {
            testDescription = "\(check.rawValue): \(evidence)"
            self.check = check
            self.evidence = evidence
            self.change = change
        }
    }

    static let cases: [Case] = [
        Case(.quorum, "1 of 3 voters are healthy, 2 are needed") {
            $0.voters["kv2"]?.isHealthy = false
            $0.voters["kv3"]?.isHealthy = false
        },
        Case(.quorum, "do not agree on a leader") { $0.voters["kv3"]?.leaderID = 3 },
        Case(.quorum, "do not agree on a leader") { for name in $0.voters.keys { $0.voters[name]?.leaderID = 0 } },
        Case(.members, "kv2 is in the cluster record but not a member") { $0.voters["kv3"]?.members = [listed(1), listed(3)] },
        Case(.members, "kv2 does not report its members") { $0.voters["kv2"]?.members = nil },
        Case(.members, "member 9 is not in the cluster record") {
            for name in $0.voters.keys { $0.voters[name]?.members?.append(listed(9)) }
        },
        Case(.members, "member 3 is a learner") {
            for name in $0.voters.keys { $0.voters[name]?.members = [listed(1), listed(2), listed(3, learner: true)] }
        },
        Case(.hash, "the data of kv1 and kv3 differs at revision 9 (5d, 5e)") { $0.voters["kv3"]?.hash?.value = "5e" },
        Case(.hash, "kv1 and kv3 have compacted to different revisions") { $0.voters["kv3"]?.hash = .init(value: "5e", compacted: 8) },
        Case(.hash, "kv3 does not report its hash") { $0.voters["kv3"]?.hash = nil },
        Case(.caughtUp, "kv3 is 251 entries behind") { $0.voters["kv3"]?.lag = 251 },
        Case(.alarm, "NOSPACE on kv2") { for name in $0.voters.keys { $0.voters[name]?.alarms = ["NOSPACE on kv2"] } },
        Case(.alarm, "kv1 does not report its alarms") { $0.voters["kv1"]?.alarms = nil },
        Case(.disk, "kv4 has 1GiB free") { $0.hosts["kv4"]?.freeBytes = 1 << 30 },
        Case(.disk, "40GiB are needed") {
            for name in $0.voters.keys { $0.voters[name]?.storeBytes = 20 << 30 }
            $0.hosts["kv1"]?.freeBytes = 30 << 30
        },
        Case(.disk, "fdatasync on kv4 takes 26 ms") { $0.hosts["kv4"]?.syncTime = 26_000_000 },
        Case(.disk, "kv3 cannot write to its disk") { $0.hosts["kv3"]?.diskError = "Read-only file system" },
        Case(.certificates, "the peer certificate of kv2 expires in 6 d") { $0.voters["kv2"]?.certificates?["peer"] = 6 * 86_400 },
        Case(.certificates, "the server certificate of kv1 has expired") { $0.voters["kv1"]?.certificates?["server"] = 0 },
        Case(.certificates, "kv3 cannot connect to its own member: no such host") { $0.voters["kv3"]?.handshakeFailure = "no such host" },
        Case(.certificates, "kv3 serves a certificate that differs") { $0.voters["kv3"]?.servesCertificateOnDisk = false },
        Case(.certificates, "kv3 does not reach kv2 port 2378: refused") {
            $0.connectivity = .init(tried: 12, closed: ["kv3 does not reach kv2 port 2378: refused"])
        },
        Case(.quorum, "stable for another 18 s") { $0.sinceElection = 12 },
        Case(.clock, "the clock of kv4 differs by 501 ms") { $0.hosts["kv4"]?.clock.offset = 501_000_000 },
        Case(.version, "agents have different versions: kv1 1.0") { $0.hosts["kv4"]?.agentVersion = "1.1" },
        Case(.version, "servers have different versions") { $0.voters["kv2"]?.version = "3.4.23" },
    ]

    private func report(_ facts: SafetyFacts, _ overrides: SafetyCheckOverrides = SafetyCheckOverrides()) throws -> SafetyCheckReport {
        SafetyCheckReport(verdicts: try context().verdicts(facts), overrides: overrides)
    }

    @Test func `a healthy cluster passes all checks`() throws {
        let report = try report(Self.facts())
        #expect(report.refusals.isEmpty && report.verdicts.map(\.check) == SafetyCheck.change, "\(report.text)")
    }

    @Test(arguments: cases) func `each problem fails exactly its own check`(_ example: Case) throws {
        var facts = Self.facts()
        example.change(&facts)
        let report = try report(facts)
        #expect(report.refusals.map(\.check) == [example.check], "\(report.text)")
        #expect(report.refusals.first?.evidence.contains(example.evidence) == true, "\(report.text)")
        #expect(report.refusals.first?.next.isEmpty == false)
        guard example.check.canBeOverridden else {
            var forced = SafetyCheckOverrides()
            forced.checks = Set(SafetyCheck.allCases.map(\.rawValue))
            return #expect(try self.report(facts, forced).refusals.map(\.check) == [example.check], "it cannot be overridden")
        }
        let overrides = try SafetyCheckOverrides([example.check.rawValue], reason: "a test")
        #expect(try self.report(facts, overrides).refusals.isEmpty)
    }

    @Test func `an incomplete removal fails the MEMBERS check`() throws {
        var context = try context()
        context.ledger.update("kv2") { $0.isLeaving = true }
        let verdict = context.verdicts(Self.facts()).first { $0.check == .members }
        #expect(verdict?.passes == false && verdict?.evidence == "the removal of kv2 is not complete")
    }

    @Test func `an override needs an overridable check and a reason`() throws {
        #expect(
            try SafetyCheckOverrides(["g-disk"], reason: "slow on purpose").words == ["--override=DISK", "--reason=slow on purpose"])
        #expect(throws: SafetyCheckOverrides.UsageError.self) { try SafetyCheckOverrides(["DISK"], reason: "") }
        for firm in ["MEMBERS", "HASH", "IDENTITY", "LEDGER", "FENCE", "ALL"] {
            #expect(throws: SafetyCheckOverrides.UsageError.self) { try SafetyCheckOverrides([firm], reason: "please") }
        }
        let recorded = try OperationOptions(decoding: OperationOptions(SafetyCheckOverrides(["disk"], reason: "why not")).encoded())
            .overrides
        #expect(recorded.checks == ["DISK"] && recorded.reason == "why not")
    }
}
