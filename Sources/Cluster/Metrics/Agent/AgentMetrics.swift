// The agent's metrics for Prometheus. `Templates/covey-alerts.yaml` has the alert rules.

import AgentProtocol
import Compatibility
import Host
import Linux
import Rules
import Telemetry

/// One cluster at one moment, as this host's agent sees it.
struct ClusterObservation: Sendable {
    var cluster: String
    /// Monotonic nanoseconds.
    var at: UInt64
    var report: ClusterReport?
    var unit: AgentPB.UnitState
    /// Seconds left, by kind.
    var certificates: [String: Int64]
    var operation: AgentPB.Operation?
    var isPaused: Bool
    /// Nanoseconds within which 99 of 100 syncs of this host's member ended in the last minute; nil when there were too few.
    var syncTime: UInt64?
    /// How many of this host's files and units differ from the inventory.
    var differences = 0
    /// Nil when no backups are taken.
    var backup: BackupAge?
    /// The file system with the data of this host's member.
    var disk: DiskCapacity?
    /// The loopback port with the member's metrics.
    var metricsPort: Int?

    static let alarmNames = ["NOSPACE", "CORRUPT"]

    /// The alarms that any member reports.
    var alarms: [String] {
        let errors = (report?.rows ?? []).flatMap { $0.view?.facts?.errors ?? [] }
        return Self.alarmNames.filter { name in errors.contains { $0.contains("alarm:" + name) } }
    }

    /// For the status line: the verdict, and the most serious finding.
    var text: String {
        guard let report else { return "" }
        let verdict = "cluster \(report.level.name) \(report.votersHealthy)/\(report.voters) can lose \(report.tolerance)"
        guard case let findings = report.findings, let first = findings.first else { return verdict }
        // A host that is cut off names all hosts that it cannot see.
        let alike = findings.filter { $0.id.code == first.id.code }.prefix(4)
        let parts = alike.map { String($0.cause.text.prefix(300)) } + [first.repair].compactMap(\.self)
        let others = findings.count - alike.count
        return "\(verdict): \(parts.joined(separator: "; "))" + (others > 0 ? " (and \(others) more)" : "")
    }
}

final class AgentMetrics: Sendable {
    private let registry = MetricsRegistry()
    /// Separate from this object, so that the registry's closures do not refer back to their owner.
    private final class Values: Sendable {
        let observation = Mutex<ClusterObservation?>(nil)
        let agentCertificateLeft = Mutex<Int64>(0)
        let hasMemberMetrics = Mutex(false)
        let isWebhookFailing = Mutex(false)
        var observations: [ClusterObservation] { observation.withLock { $0.map { [$0] } ?? [] } }
    }

    private let values = Values()
    private let clock: @Sendable () -> (monotonic: UInt64, wall: Int64)

    static let contentType = MetricsRegistry.contentType

    init(
        host: String,
        clock: @escaping @Sendable () -> (monotonic: UInt64, wall: Int64) = {
            (Clock.monotonic(), Int64(Clock.wall() / 1_000_000_000))
        }
    ) {
        self.clock = clock
        registry.gauges("covey_agent_info", "Always 1. The labels give the agent's version and host.", ["host", "version"])(
            host, ReleaseVersion.covey
        ).set(1.0)
        registry.read("covey_agent_certificate_seconds_left", "Remaining validity of the agent's own certificate.") {
            [values] in [.init(Double(values.agentCertificateLeft.withLock { $0 }))]
        }
        declareCluster()
        declareMember()
        declareBackups()
        declareOperation()
        declareMonitoring()
    }

    /// Nil if the host has no member.
    func record(_ observed: ClusterObservation?) { values.observation.withLock { $0 = observed } }
    func recordAgentCertificate(secondsLeft: Int64) { values.agentCertificateLeft.withLock { $0 = secondsLeft } }
    func recordMemberScrape(succeeded: Bool) { values.hasMemberMetrics.withLock { $0 = succeeded } }
    func recordWebhook(isFailing: Bool) { values.isWebhookFailing.withLock { $0 = isFailing } }
    var observation: ClusterObservation? { values.observations.first }

    var text: String { String(decoding: registry.exposition(), as: UTF8.self) }

    // MARK: Families

    private func each(
        _ name: String, _ help: String, type: String = "gauge", _ value: @escaping @Sendable (ClusterObservation) -> Double?
    ) {
        registry.read(name, help, type: type) { [values] in
            values.observations.compactMap { observed in
                value(observed).map { .init($0, [("cluster", observed.cluster)]) }
            }
        }
    }

    private func declareCluster() {
        each(
            "covey_cluster_health", "Cluster health: 0 healthy, 1 degraded, 2 at risk, 3 no quorum, 4 unknown."
        ) { Double($0.report?.level.rawValue ?? ClusterReport.HealthLevel.unknown.rawValue) }
        registry.read("covey_cluster_finding", "The level of each current finding, as in covey_cluster_health.") { [values] in
            values.observations.flatMap { observed in
                (observed.report?.findings ?? []).map {
                    let labels = [("cluster", observed.cluster), ("code", $0.id.code.name), ("member", $0.id.host ?? "")]
                    return .init(Double($0.level.rawValue), labels)
                }
            }
        }
        each("covey_cluster_voters", "Number of voters in the cluster record.") { $0.report.map { Double($0.voters) } }
        each("covey_cluster_voters_healthy", "Number of voters that are reachable and healthy.") {
            $0.report.map { Double($0.votersHealthy) }
        }
        each("covey_cluster_quorum", "Voters needed for a quorum.") { $0.report.map { Double($0.quorum) } }
        each("covey_cluster_tolerance", "Number of additional voter failures that the cluster can tolerate.") {
            $0.report.map { Double($0.tolerance) }
        }
        each("covey_cluster_has_leader", "1 if the cluster has a healthy leader.") { $0.report.map { $0.leader == nil ? 0 : 1 } }
        registry.read("covey_cluster_alarm", "1 while a member reports the labeled alarm.") { [values] in
            values.observations.flatMap { observed in
                ClusterObservation.alarmNames.map {
                    .init(observed.alarms.contains($0) ? 1 : 0, [("cluster", observed.cluster), ("alarm", $0)])
                }
            }
        }
        each("covey_cluster_differences", "Number of differences between the cluster and its inventory.") {
            $0.report.map { Double($0.drift.count) }
        }
        each("covey_cluster_generation", "Inventory generation recorded in the cluster record.") {
            $0.report.map { Double($0.generation) }
        }
        let clock = clock
        each("covey_cluster_observed_age_seconds", "Time since the agent last probed this cluster.") {
            Double(clock().monotonic &- $0.at) / 1e9
        }
    }

    private func declareMember() {
        each("covey_member_running", "1 when the unit of this host's member is active.") {
            $0.unit.active == "active" ? 1 : 0
        }
        each("covey_member_restarts_total", "Times the supervisor restarted this host's member.", type: "counter") {
            Double($0.unit.restarts)
        }
        each(
            "covey_member_fsync_seconds", "Member's WAL fsync latency, p99 over the last minute. Absent if there were too few samples."
        ) { $0.syncTime.map { Double($0) / 1e9 } }
        each("covey_member_differences", "Number of differences between this host and the inventory.") { Double($0.differences) }
        each("covey_member_disk_free_bytes", "Free space on the file system with the data of this host's member.") {
            $0.disk.map { Double($0.freeBytes) }
        }
        each("covey_member_disk_size_bytes", "Size of the file system with the data of this host's member.") {
            $0.disk.map { Double($0.sizeBytes) }
        }
        registry.read(
            "covey_certificate_seconds_left", "Remaining validity of the certificates of this host's member."
        ) { [values] in
            values.observations.flatMap { observed in
                observed.certificates.sorted { $0.key < $1.key }.map {
                    .init(Double($0.value), [("cluster", observed.cluster), ("certificate", $0.key)])
                }
            }
        }
        registry.read("covey_member_lag_entries", "Number of Raft entries by which each member lags behind the most advanced one.") {
            [values] in
            values.observations.flatMap { observed in
                (observed.report?.rows ?? []).compactMap { row in
                    row.isMember
                        ? row.lag.map { .init(Double($0), [("cluster", observed.cluster), ("member", row.host.name)]) }
                        : nil
                }
            }
        }
    }

    private func declareMonitoring() {
        each("covey_member_metrics_up", "1 if the agent's last request for its member's metrics succeeded.") { [values] _ in
            values.hasMemberMetrics.withLock { $0 ? 1 : 0 }
        }
        each("covey_webhook_failing", "1 if this host's webhook file is invalid, or its last delivery failed.") { [values] _ in
            values.isWebhookFailing.withLock { $0 ? 1 : 0 }
        }
    }

    private func declareBackups() {
        each(
            "covey_backup_age_seconds", "Time since the last verified backup was taken, or since backups were configured if there is none."
        ) {
            $0.backup.map { Double($0.seconds) }
        }
        each("covey_backup_interval_seconds", "Time between two scheduled backups.") { $0.backup?.interval.map { Double($0) } }
    }

    private func declareOperation() {
        let clock = clock
        each("covey_operation_open", "1 while an operation is in progress or interrupted.") { $0.operation?.state == "open" ? 1 : 0 }
        each("covey_operation_open_seconds", "Time since the open operation was started or resumed.") { observed in
            guard let operation = observed.operation, operation.state == "open" else { return 0 }
            return Double(max(0, clock().wall - operation.changed))
        }
        each("covey_operation_failed", "1 if the last operation failed or was aborted.") {
            $0.operation?.state == "failed" || $0.operation?.state == "aborted" ? 1 : 0
        }
        each("covey_operation_epoch", "Fencing epoch of the last operation. Increases monotonically.") { Double($0.operation?.epoch ?? 0) }
        each("covey_cluster_paused", "1 while operations are paused (`covey op pause`).") { $0.isPaused ? 1 : 0 }
    }
}
