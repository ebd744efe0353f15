// The agents' metrics for Prometheus, and a check that every alert rule uses metrics that exist.

import AgentProtocol
import BackupModel
import InventorySupport
import Linux
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct AgentMetricsTests {
    private static let hosts =
        "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}\n"

    private func facts(_ id: UInt64, leader: UInt64, applied: UInt64 = 1000) throws -> MemberView.Facts {
        let report = AgentPB.MemberReport(
            state: .healthy, memberId: id, clusterId: 10, leaderId: leader, term: 3, raftIndex: 1000, appliedIndex: applied, revision: 77,
            storeBytes: 66_000, version: "3.5.21")
        return try #require(MemberView(report).facts)
    }

    /// kv3 is down, kv2 is behind; an operation is open.
    private func observation(at: UInt64 = 0) throws -> ClusterObservation {
        let inventory = try inventory(Self.hosts)
        var ledger = Ledger.pending(inventory, token: "t")
        ledger.state = .active
        ledger.generation = 4
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        let views = [
            "kv1": MemberView(health: .healthy, facts: try facts(1, leader: 1)),
            "kv2": MemberView(health: .healthy, facts: try facts(2, leader: 1, applied: 990)),
            "kv3": MemberView(health: .down("refused"), facts: nil),
        ]
        return ClusterObservation(
            cluster: "main", at: at, report: ClusterReport(inventory, ClusterReport.Observations(ledger: ledger), views),
            unit: AgentPB.UnitState(active: "active", restarts: 2), certificates: ["server": 86_400, "peer": 90_000],
            operation: AgentPB.Operation(id: "a", kind: "apply", epoch: 7, state: "open", changed: 1_000), isPaused: true,
            syncTime: 12_500_000, backup: try backup())
    }

    private func lines(_ metrics: AgentMetrics) -> [Substring] {
        metrics.text.split(separator: "\n").filter { !$0.hasPrefix("#") }
    }

    @Test func `cluster metrics report health, failure tolerance and observation age`() throws {
        let metrics = AgentMetrics(host: "kv1") { (monotonic: 9_000_000_000, wall: 1_060) }
        metrics.record(try observation(at: 4_000_000_000))
        metrics.recordAgentCertificate(secondsLeft: 77)
        let lines = lines(metrics)
        for line in [
            "covey_cluster_health{cluster=\"main\"} 2", "covey_cluster_voters{cluster=\"main\"} 3",
            "covey_cluster_voters_healthy{cluster=\"main\"} 2", "covey_cluster_quorum{cluster=\"main\"} 2",
            "covey_cluster_tolerance{cluster=\"main\"} 0", "covey_cluster_has_leader{cluster=\"main\"} 1",
            "covey_cluster_generation{cluster=\"main\"} 4", "covey_cluster_observed_age_seconds{cluster=\"main\"} 5",
            "covey_member_running{cluster=\"main\"} 1", "covey_member_restarts_total{cluster=\"main\"} 2",
            "covey_certificate_seconds_left{certificate=\"server\",cluster=\"main\"} 86400",
            "covey_member_lag_entries{cluster=\"main\",member=\"kv2\"} 10", "covey_operation_open{cluster=\"main\"} 1",
            "covey_operation_open_seconds{cluster=\"main\"} 60", "covey_operation_epoch{cluster=\"main\"} 7",
            "covey_cluster_finding{cluster=\"main\",code=\"member.down\",member=\"kv3\"} 2",
            "covey_cluster_paused{cluster=\"main\"} 1",
            "covey_backup_age_seconds{cluster=\"main\"} 30", "covey_backup_interval_seconds{cluster=\"main\"} 3600",
            "covey_member_fsync_seconds{cluster=\"main\"} 0.0125", "covey_agent_certificate_seconds_left 77",
        ] { #expect(lines.contains { $0 == line }, "\(line)\nin\n\(lines.joined(separator: "\n"))") }
        #expect(try observation().text == "cluster AT-RISK 2/3 can lose 0: kv3 is down: refused")
    }

    /// A backup that is 30 seconds old.
    private func backup() throws -> BackupAge {
        let start = try #require(BackupTimestamp.parse("2026-12-18T12:00:00Z")).seconds
        var report = BackupReport(cluster: "main", since: BackupTimestamp(seconds: start), written: BackupTimestamp(seconds: start))
        let schedule = try BackupSchedule("hourly")
        #expect(BackupAge(report, schedule, now: start + 90).seconds == 90, "there was none yet")
        var target = BackupReport.Target(name: "near")
        target.verified = BackupName(BackupTimeline(cluster: "main", id: 1), revision: 7, taken: BackupTimestamp(seconds: start + 60))
        report.targets = [target]
        return BackupAge(report, schedule, now: start + 90)
    }

    @Test func `an unobserved cluster is unknown, and a removed cluster has no metrics`() throws {
        let metrics = AgentMetrics(host: "kv1")
        var blind = try observation()
        blind.report = nil
        metrics.record(blind)
        #expect(lines(metrics).contains("covey_cluster_health{cluster=\"main\"} 4"))
        #expect(!metrics.text.contains("covey_cluster_voters{"))
        metrics.record(nil)
        #expect(!metrics.text.contains("\"main\""))
    }

    @Test func `every metric used by alerts and dashboards is exported by an agent or a member`() throws {
        let metrics = AgentMetrics(host: "kv1")
        metrics.record(try observation())
        let server = ServerMetrics()
        // A metric with labels is exposed only once it has a child.
        _ = server.covey.refusedWritesTotal.child(["log"])
        _ = server.network.peerReceivedBytesTotal.child(["a"])
        _ = server.network.activePeers.child(["a", "b"])
        _ = server.network.peerSentBytesTotal.child(["a"])
        _ = server.network.peerRoundTripTimeSeconds.child(["a"])
        for family in [server.covey.prefixGrowthBytes, server.covey.prefixWrittenBytes] { _ = family.child(["/a/"]) }
        let exposition = metrics.text + String(decoding: server.registry.exposition(), as: UTF8.self)
        let families = Set(exposition.split(separator: "\n").filter { $0.hasPrefix("# TYPE ") }.map { $0.split(separator: " ")[2] })
        var expressions: [Substring] = []
        for name in ["covey-alerts.yaml", "grafana/covey-members.json", "grafana/covey-cluster.json"] {
            let text = String(decoding: try FileSystem.read("\(ExternalTools.root)/Templates/\(name)"), as: UTF8.self)
            let found = text.split(separator: "\n").filter { name.hasSuffix(".yaml") || $0.contains("\"expr\":") }
            #expect(found.count >= 12, "\(name)")
            expressions += found
        }
        var named: Set<Substring> = []
        for expression in expressions {
            for word in expression.split(whereSeparator: { !($0.isLetter || $0.isNumber || $0 == "_" || $0 == ":") })
            where word.hasPrefix("covey_") || word.hasPrefix("etcd_") {
                named.insert(word.hasSuffix("_bucket") ? word.dropLast(7) : word)
            }
        }
        #expect(named.count > 12)
        #expect(named.subtracting(families).sorted() == [])
    }
}
