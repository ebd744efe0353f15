// How symptoms are folded into findings, and how a series of reports is kept from flapping.

import Advice
import AgentProtocol
import Testing

@testable import Rules

@Suite struct FindingTests {
    typealias ViewChange = @Sendable (inout ClusterView) throws -> Void

    private static func report(_ change: ViewChange = { _ in }) throws -> ClusterReport {
        var view = try Fixture.view()
        try change(&view)
        return ClusterReport(try Fixture.document().inventory, view, file: Remedy.defaultFile, now: UInt64(Fixture.now) * 1_000_000_000)
    }

    private static func fail(_ host: String, _ problems: [HealthProblem], in view: inout ClusterView) {
        view.members[host] = MemberView(health: .down("connection refused"))
        view.agents[host]?.problems = problems.map { .init(name: $0.rawValue, verdict: $0.verdict, evidence: $0.text) }
    }

    private static func names(_ findings: [Finding]) -> [String] { findings.map { "\($0.id.code.name) \($0.id.host ?? "*")" } }

    @Test func `a healthy cluster has no findings`() throws { #expect(try Self.report().findings == []) }

    @Test func `a full disk is the cause of the crashes, the failed probe and the lost margin`() throws {
        let findings = try Self.report { Self.fail("kv2", [.restarts, .disk], in: &$0) }.findings
        try #require(Self.names(findings) == ["disk.full kv2"])
        #expect(findings[0].level == .atRisk && findings[0].remedies.first == .checkDisk(host: "kv2"))
        #expect(Set(findings[0].consequences.map(\.code)).isSuperset(of: [.init(.restarts), .memberDown, .votersMissing]))
    }

    @Test func `a member is not rebuilt on a read-only disk`() throws {
        let findings = try Self.report { Self.fail("kv2", [.readOnlyDisk, .restarts], in: &$0) }.findings
        try #require(Self.names(findings) == ["disk.read-only kv2"])
        #expect(findings[0].remedies == [.readKernelLog(host: "kv2"), .replace(host: "kv2", with: "kv4")])
    }

    @Test func `a slow disk is the cause of the reads that time out, and a stall is that of both`() throws {
        @Sendable func slowDown(_ view: inout ClusterView) {
            view.members["kv2"]?.health = .unhealthy("a linearizable read timed out")
            view.agents["kv2"]?.syncTime = 4_000_000_000
        }
        let slow = try Self.report(slowDown).findings
        #expect(Self.names(slow) == ["disk.slow kv2"] && slow.first?.remedies.first == .readKernelLog(host: "kv2"))

        let stalled = try Self.report { view in
            slowDown(&view)
            view.members["kv2"]?.facts?.errors = ["covey: the member is stalled"]
        }
        #expect(Self.names(stalled.findings) == ["member.stalled kv2"])
    }

    @Test func `members that serve only their own hosts are not healthy`() throws {
        let one = try Self.report { $0.agents["kv1"]?.unreachableClientPorts = ["kv1", "kv2"] }
        #expect(Self.names(one.findings) == ["port.blocked kv2"] && one.level == .degraded && one.service == .readWrite)

        let all = try Self.report { view in
            for host in view.members.keys { view.agents[host]?.unreachableClientPorts = ["kv1", "kv2", "kv3"] }
        }
        #expect(Self.names(all.findings) == ["cluster.unreachable *"] && all.level == .unknown && all.service == .unknown)
    }

    @Test func `a host that alone reaches nobody is named, and the others check at once`() throws {
        let report = try Self.report { $0.agents["kv1"]?.unreachableClientPorts = ["kv2", "kv3"] }
        #expect(Self.names(report.findings) == ["port.blocked kv1"] && report.level == .degraded)

        var view = try Fixture.view()
        var monitor = PortMonitor(.client)
        monitor.record(failed: [], at: 1)
        view.agents["kv1"]?.unreachableClientPorts = ["kv2"]
        #expect(monitor.isDue(at: 2, view))
    }

    @Test func `peer ports that keep only their old connections are not healthy`() throws {
        let one = try Self.report { $0.agents["kv1"]?.unreachablePeerPorts = ["kv2"] }
        #expect(Self.names(one.findings) == ["port.blocked kv2"] && one.findings.first?.cause.text.contains("peer port 2380") == true)

        let all = try Self.report { view in
            for host in view.members.keys { view.agents[host]?.unreachablePeerPorts = ["kv1", "kv2", "kv3"] }
        }
        #expect(Self.names(all.findings) == ["port.blocked *"] && all.level == .atRisk && all.service == .readWrite)

        let disconnected = try Self.report { view in
            view.members["kv3"]?.peers = []
            view.agents["kv3"]?.unreachablePeerPorts = ["kv1"]
        }
        #expect(Self.names(disconnected.findings) == ["member.links kv3"])
    }

    @Test func `a member that accepts no new connections on either port is no margin`() throws {
        let report = try Self.report { view in
            view.agents["kv1"]?.unreachableClientPorts = ["kv2"]
            view.agents["kv1"]?.unreachablePeerPorts = ["kv2"]
        }
        #expect(Self.names(report.findings) == ["port.blocked kv2"] && report.level == .atRisk)
    }

    @Test func `a client port is unreachable after two failures in a row`() {
        var monitor = PortMonitor(.client)
        monitor.record(failed: ["kv2", "kv3"], at: 1)
        #expect(monitor.unreachable == [] && monitor.isConfirming && monitor.isDue(at: 2, ClusterView()))
        monitor.record(failed: ["kv2"], at: 2)
        #expect(monitor.unreachable == ["kv2"] && !monitor.isConfirming)
        monitor.record(failed: [], at: 3)
        #expect(monitor.unreachable == [] && !monitor.isDue(at: 4, ClusterView()))
    }

    @Test func `a disk is reported before it is full`() throws {
        func findings(freeMiB: UInt64, _ problems: [HealthProblem] = []) throws -> [String] {
            let report = try Self.report { view in
                view.agents["kv2"]?.diskSize = 32 << 30
                view.agents["kv2"]?.diskFree = freeMiB << 20
                view.agents["kv2"]?.problems = problems.map { .init(name: $0.rawValue, verdict: $0.verdict, evidence: $0.text) }
            }
            return Self.names(report.findings)
        }
        #expect(try findings(freeMiB: 5_000) == [])
        #expect(try findings(freeMiB: 3_000) == ["disk.low kv2"])
        #expect(try findings(freeMiB: 1, [.disk]) == ["disk.full kv2"])
    }

    @Test func `servers that run without a leader point to their peer port`() throws {
        let findings = try Self.report { view in
            for host in view.members.keys {
                view.members[host]?.health = .unhealthy("RAFT NO LEADER")
                view.members[host]?.facts?.leaderID = 0
            }
        }.findings
        try #require(Self.names(findings) == ["quorum.leaderless *"])
        #expect(findings[0].level == .noQuorum && findings[0].cause.text.contains("2380"))
    }

    @Test func `a connected server that alone has no leader points to its network`() throws {
        let findings = try Self.report { view in
            view.members["kv2"]?.health = .unhealthy("RAFT NO LEADER")
            view.members["kv2"]?.facts?.leaderID = 0
        }.findings
        #expect(Self.names(findings) == ["member.isolated kv2"] && findings.first?.cause.text.contains("MTU") == true)
    }

    @Test func `a server that the agent cannot probe is not said to hang`() throws {
        let findings = try Self.report { view in
            view.members["kv2"] = MemberView(health: .unknown("client.key: no such file"))
            view.agents["kv2"]?.differences = [.init(kind: .file, what: "client is incomplete")]
        }.findings
        #expect(Self.names(findings) == ["member.unreachable kv2"] && findings.first?.remedies.first == .apply)
    }

    @Test(arguments: [0, 4712]) func `a server that has failed is neither stopped nor isolated`(process: Int32) throws {
        let findings = try Self.report { view in
            Self.fail("kv2", [], in: &view)
            view.agents["kv2"]?.unit = .init(active: "activating", mainProcess: process, failure: "exit 1: no space")
        }.findings
        #expect(Self.names(findings) == ["unit.failed kv2"] && findings.first?.cause.text.contains("exit 1: no space") == true)
    }

    @Test func `a coordinated reboot is one finding, without advice to replace the host`() throws {
        let findings = try Self.report { view in
            try view.edit { $0.operation = .init(id: "op", kind: "reboot", arguments: ["kv2"], owner: "agent:kv2", state: "open") }
            view.disconnect("kv2")
        }.findings
        try #require(Self.names(findings) == ["host.rebooting kv2"])
        #expect(!findings[0].remedies.contains(.replace(host: "kv2", with: "kv4")))
    }

    @Test func `a finding that gets another cause has not ended`() throws {
        let before = try Self.report { Self.fail("kv2", [.restarts], in: &$0) }
        let after = try Self.report { Self.fail("kv2", [.restarts, .disk], in: &$0) }
        var tracker = HealthTracker()
        for report in [before, before, after] { _ = tracker.record(report, now: 1) }
        let first = try #require(tracker.report?.findings.first)
        #expect(tracker.record(after, now: 2).first == .superseded(first))
    }

    @Test func `hung servers are named without a quorum too`() throws {
        let findings = try Self.report { view in
            view.members["kv1"]?.health = .unhealthy("RAFT NO LEADER")
            for host in ["kv2", "kv3"] {
                view.members[host] = MemberView(health: .unhealthy("it accepts connections, but does not respond"))
                view.agents[host]?.engine = "covey"
            }
        }.findings
        #expect(Self.names(findings) == ["member.hung kv2", "member.hung kv3"])
    }

    @Test func `a host with a fault of its own is no witness of client ports`() throws {
        let report = try Self.report { $0.agents["kv2"]?.differences = [.init(kind: .file, what: "client is incomplete")] }
        #expect(PortMonitor(.client).targets(of: "kv1", in: report).map(\.name) == ["kv3"])
        #expect(PortMonitor(.client).targets(of: "kv2", in: report).isEmpty)
    }

    @Test func `a fault that does not stop the member is a finding of its own, after the more serious one`() throws {
        let findings = try Self.report { Self.fail("kv2", [.backup, .data], in: &$0) }.findings
        #expect(Self.names(findings) == ["data.gone kv2", "backup.missed kv2"])
    }

    @Test func `the member that is left without a quorum is not blamed`() throws {
        let findings = try Self.report { view in
            Self.fail("kv2", [.disk], in: &view)
            Self.fail("kv3", [.data], in: &view)
            view.members["kv1"]?.health = .unhealthy("RAFT NO LEADER")
        }.findings
        #expect(Self.names(findings) == ["disk.full kv2", "data.gone kv3"] && findings.allSatisfy { $0.level == .noQuorum })
    }

    @Test func `hosts that refuse all connections may have a quorum behind a firewall`() throws {
        let report = try Self.report { view in
            view.members["kv1"]?.health = .unhealthy("RAFT NO LEADER")
            for host in ["kv2", "kv3"] {
                view.members[host] = MemberView(health: .down("connection refused"))
                view.agents[host] = nil
                view.unreachable[host] = "connection refused"
            }
        }
        #expect(report.level == .unknown && report.remedies.contains(.recover))
    }

    @Test func `an alarm that all members report is one finding`() throws {
        let findings = try Self.report { view in
            for host in view.members.keys { view.members[host]?.facts?.errors = ["memberID:1 alarm:NOSPACE"] }
        }.findings
        #expect(Self.names(findings) == ["alarm.nospace *"])
    }

    @Test func `a store that is near its quota is one finding with a remedy`() throws {
        let findings = try Self.report { view in
            for host in view.members.keys { view.members[host]?.facts?.storeBytes = 1 << 40 }
        }.findings
        #expect(Self.names(findings) == ["space.quota *"] && findings.first?.remedies == [.apply])
    }

    @Sendable private static func fill(_ view: inout ClusterView) {
        for host in view.members.keys {
            view.members[host]?.facts?.errors = ["memberID:1 alarm:NOSPACE"]
            view.members[host]?.facts?.storeBytes = 1 << 40
        }
    }

    @Test func `a full store says that writes fail, and asks for nothing while the agents can reclaim space`() throws {
        let report = try Self.report(Self.fill)
        try #require(Self.names(report.findings) == ["alarm.nospace *"])
        #expect(report.service == .readOnly && report.summary.contains("cannot write"))
        #expect(report.findings[0].repair != nil && report.remedies == [])

        let paused = try Self.report { view in
            Self.fill(&view)
            try view.edit { $0.pauseReason = "audit" }
        }
        #expect(paused.findings.map(\.remedies) == [[.unpause]] && paused.findings[0].repair == nil)

        let exhausted = try Self.report { view in
            Self.fill(&view)
            view.agents["kv1"]?.problems = [.init(name: HealthProblem.spaceExhausted.rawValue, verdict: .warn, evidence: "")]
        }
        #expect(exhausted.findings.map(\.remedies) == [[.apply]] && exhausted.findings[0].repair == nil)
    }

    @Test func `a finding is announced once more when the agents give up`() throws {
        let repairing = try Self.report(Self.fill)
        let exhausted = try Self.report { view in
            Self.fill(&view)
            view.agents["kv1"]?.problems = [.init(name: HealthProblem.spaceExhausted.rawValue, verdict: .warn, evidence: "")]
        }
        var tracker = HealthTracker()
        let counts = [repairing, repairing, exhausted, repairing, exhausted].map { tracker.record($0, now: 1).count }
        #expect(counts == [0, 1, 1, 0, 0])
        #expect(exhausted.brief.split(separator: "\n").count == 2 && exhausted.brief.hasSuffix("covey apply\n"))
    }

    @Test func `a corruption alarm is the cause of the lost quorum`() throws {
        let report = try Self.report { view in
            for host in view.members.keys {
                view.members[host]?.health = .unhealthy("ALARM CORRUPT")
                view.members[host]?.facts?.errors = ["memberID:1 alarm:CORRUPT"]
            }
        }
        #expect(Self.names(report.findings) == ["alarm.corrupt *"] && report.service == .unavailable)
    }

    @Test(arguments: [0, 1, 2, 3]) func `an operation is no finding while most hosts hear its coordinator`(witnesses: Int) throws {
        let report = try Self.report { view in
            try view.edit { $0.open() }
            for host in ["kv1", "kv2", "kv3"].prefix(witnesses) { view.agents[host]?.hearsCoordinator = true }
        }
        #expect(Self.names(report.findings) == (witnesses < 2 ? ["operation.open *"] : []))
        #expect(report.detailedExitCode == (witnesses < 2 ? 11 : 10))
    }

    @Test func `a recovery is a finding even while it runs`() throws {
        let report = try Self.report { view in
            try view.edit {
                $0.open()
                $0.operation?.kind = AgentPB.Operation.recoveryKind
            }
            for host in view.agents.keys { view.agents[host]?.hearsCoordinator = true }
        }
        #expect(Self.names(report.findings) == ["operation.open *"] && report.remedies == [])
    }

    @Test func `a certificate that does not renew itself is a finding from when it is due`() throws {
        func findings(_ change: @escaping @Sendable (inout AgentPB.CertificateState) -> Void) throws -> [Finding] {
            try Self.report { view in
                var leaf = AgentPB.CertificateState()
                leaf.name = "server"
                leaf.notAfter = Fixture.now + 9 * 86_400
                leaf.due = Fixture.now - 1
                change(&leaf)
                view.agents["kv2"]?.certificates = [leaf]
            }.findings
        }
        #expect(try findings { _ in } == [])
        #expect(try findings { $0.isExternal = true }.map(\.level) == [.degraded])
        #expect(try findings { $0.notAfter -= 3 * 86_400 }.map(\.level) == [.atRisk])
        #expect(try Self.names(findings { $0.notAfter = 0 }) == ["certificate.unreadable kv2"])
    }

    @Test func `an agent that the others cannot reach is a finding, unless it has just started`() throws {
        for hasJustStarted in [false, true] {
            let report = try Self.report { view in
                view.agents["kv1"]?.unreachableAgents = ["kv2", "kv9"]
                view.agents["kv2"]?.hasJustStarted = hasJustStarted
            }
            #expect(Self.names(report.findings) == (hasJustStarted ? [] : ["agent.unreachable kv2"]))
        }
    }

    @Test func `a host with a wrong clock blames itself`() throws {
        var view = try Fixture.view()
        view.agents["kv4"] = nil
        view.agents["kv2"]?.wallClock += 600_000_000_000
        let now = UInt64(Fixture.now + 600) * 1_000_000_000
        let report = ClusterReport(try Fixture.document().inventory, view, file: Remedy.defaultFile, now: now, isOnHost: true)
        #expect(Self.names(report.findings) == ["clock.skew kv2"])
    }

    @Test func `a change counts when it is observed twice, and dates from the first time`() throws {
        let healthy = try Self.report()
        let ill = try Self.report { Self.fail("kv2", [.disk], in: &$0) }
        var tracker = HealthTracker()
        for (time, report) in [healthy, ill, healthy, ill].enumerated() {
            #expect(tracker.record(report, now: Int64(time)) == [] && tracker.report?.level == .healthy)
            #expect(tracker.isConfirming == (report == ill))
        }
        let began = tracker.record(ill, now: 4)
        let finding = try #require(tracker.report?.findings.first)
        #expect(began == [.began(finding)] && finding.since == 3)
        #expect(tracker.record(ill, now: 5) == [] && tracker.record(healthy, now: 6) == [] && tracker.report?.level == .atRisk)
        #expect(tracker.record(healthy, now: 7) == [.ended(finding)])
    }

    @Test func `a restarted agent ends the findings of its predecessor, and keeps their start times`() throws {
        let healthy = try Self.report()
        let ill = try Self.report { Self.fail("kv2", [.disk], in: &$0) }
        var first = HealthTracker()
        for time: Int64 in [1, 2] { _ = first.record(ill, now: time) }
        let published = try #require(first.report?.findings.first).json(file: Remedy.defaultFile)
        let finding = try #require(Finding(published: published))

        var continued = HealthTracker(inheriting: [finding])
        #expect(continued.record(ill, now: 8) == [] && continued.report?.findings.map(\.since) == [1])
        var ended = HealthTracker(inheriting: [finding])
        #expect(ended.record(healthy, now: 8) == [])
        #expect(ended.record(healthy, now: 9) == [.ended(finding)])
    }

    @Test func `findings that keep changing are not hidden`() throws {
        var tracker = HealthTracker()
        _ = tracker.record(try Self.report(), now: 0)
        for host in ["kv1", "kv2", "kv1", "kv2"] { _ = tracker.record(try Self.report { Self.fail(host, [.disk], in: &$0) }, now: 1) }
        #expect(tracker.report?.level == .atRisk)
    }
}
