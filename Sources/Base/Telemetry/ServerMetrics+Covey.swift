/// The `covey_*` metrics, which have no counterpart in etcd. Most show whether the member keeps up with its load.
package struct CoveyMetrics: Sendable {
    package let loopIterationDurationSeconds: Histogram
    package let refusedWritesTotal: LabelledMetric<Counter>
    package let refusedAppendsTotal: Counter
    package let droppedForwardedWritesTotal: Counter
    package let handoversTotal: LabelledMetric<Counter>
    package let stalled: Gauge
    package let catchingUp: Gauge
    package let delayedWrites: Gauge
    package let storeFileBytes: Gauge
    package let storeDefragmentedBytes: Gauge
    package let storeWaitingBytes: Gauge
    package let storePinnedBytes: Gauge
    package let storeCheckedBytesTotal: Counter
    package let storeCheckedTimestampSeconds: Gauge
    package let entriesWaitingBytes: Gauge
    package let loopConnections: Gauge
    package let loopReadsTotal: Counter
    package let accessLogLostTotal: Counter
    package let accessLogOmittedRefusalsTotal: Counter
    package let authEnabled: Gauge
    package let quotaBytes: LabelledMetric<Gauge>
    package let quotaUsedBytes: LabelledMetric<Gauge>
    package let prefixWrittenBytes: LabelledMetric<Gauge>
    package let prefixGrowthBytes: LabelledMetric<Gauge>
    package let clientCertificates: LabelledMetric<Gauge>
    package let clientCertificatesConnected: LabelledMetric<Gauge>
    package let unverifiedClientsTotal: LabelledMetric<Counter>

    /// The label of all metrics that reveal key names. With authentication on, only users who may read all keys can scrape them.
    package static let keyLabel = "prefix"

    /// The bounds include 10 ms, the threshold above which a loop iteration is logged as slow.
    package static let loopIterationBounds = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10]

    init(_ registry: MetricsRegistry) {
        loopIterationDurationSeconds = registry.histogram(
            "covey_loop_iteration_duration_seconds", "Duration of one iteration of the main event loop",
            Self.loopIterationBounds)
        loopConnections = registry.gauge("covey_io_thread_connections", "Client connections served by I/O threads")
        loopReadsTotal = registry.counter("covey_io_thread_reads_total", "Range requests served by I/O threads without the main event loop")
        refusedWritesTotal = registry.counters(
            "covey_refused_writes_total", "Writes refused with 'too many requests', by overloaded component", ["reason"])
        refusedAppendsTotal = registry.counter(
            "covey_refused_appends_total", "Raft append messages dropped because too many entries were pending; the leader resends them")
        droppedForwardedWritesTotal = registry.counter(
            "covey_dropped_forwarded_writes_total", "Writes from other members that this member dropped; their clients get a timeout")
        handoversTotal = registry.counters(
            "covey_leadership_handovers_total", "Attempts to hand over the leadership because this member had stalled", ["cause"])
        stalled = registry.gauge("covey_stalled", "Whether a disk of this member hangs, or is too slow for it to lead")
        catchingUp = registry.gauge("covey_catching_up", "Whether this member lacks entries that the leader has committed")
        delayedWrites = registry.gauge("covey_delayed_writes", "Writes that wait for admission because the member is overloaded")
        storeFileBytes = registry.gauge(
            "covey_store_file_bytes", "Disk space of the store; the quota and etcd's size metrics count values before compression")
        storeDefragmentedBytes = registry.gauge(
            "covey_store_defragmented_bytes", "How much of the store's size in use the running defragmentation has copied")
        storeWaitingBytes = registry.gauge(
            "covey_store_waiting_bytes", "Memory used by changes that are not yet committed to the store")
        storePinnedBytes = registry.gauge(
            "covey_store_pinned_bytes",
            "Freed bytes in the store that cannot be reused because an older read transaction is still open")
        storeCheckedBytesTotal = registry.counter(
            "covey_store_checked_bytes_total", "Bytes of the store that were read from disk and verified against their checksums")
        storeCheckedTimestampSeconds = registry.gauge(
            "covey_store_checked_timestamp_seconds",
            "Unix time of the last complete checksum verification of the store; 0 if none since startup")
        entriesWaitingBytes = registry.gauge(
            "covey_entries_waiting_bytes", "Memory used by Raft entries that are not yet applied")
        accessLogLostTotal = registry.counter(
            "covey_access_log_lost_total", "Access log records dropped because the disk failed or was too slow")
        accessLogOmittedRefusalsTotal = registry.counter(
            "covey_access_log_omitted_refusals_total", "Refused requests omitted from the access log by rate limiting")
        authEnabled = registry.gauge("covey_auth_enabled", "1 when authentication is on")
        quotaBytes = registry.gauges("covey_quota_bytes", "Quota of a key prefix in bytes", [Self.keyLabel])
        quotaUsedBytes = registry.gauges("covey_quota_used_bytes", "Bytes used under a key prefix that has a quota", [Self.keyLabel])
        prefixWrittenBytes = registry.gauges(
            "covey_prefix_written_bytes", "Bytes written under the busiest key prefixes in the last hour, rounded to 64 KiB",
            [Self.keyLabel])
        prefixGrowthBytes = registry.gauges(
            "covey_prefix_growth_bytes", "Growth of the data under a key prefix in the last hour, in bytes rounded to 64 KiB",
            [Self.keyLabel])
        clientCertificates = registry.gauges(
            "covey_client_certificates", "Clients that presented a certificate in the last day, by issuing CA",
            ["ca"])
        clientCertificatesConnected = registry.gauges(
            "covey_client_certificates_connected", "Connected clients that presented a certificate, by issuing CA", ["ca"])
        unverifiedClientsTotal = registry.counters(
            "covey_unverified_clients_total", "Client connections refused for the chain or the usage of their certificate", ["reason"])
    }
}
