/// The families under covey_, which have no counterpart in etcd. They show whether the member keeps up.
package struct OwnFamilies: Sendable {
    package let turnDurationSeconds: Histogram
    package let refusedWritesTotal: Labelled<Counter>
    package let refusedAppendsTotal: Counter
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
    package let quotaBytes: Labelled<Gauge>
    package let quotaUsedBytes: Labelled<Gauge>
    package let prefixWrittenBytes: Labelled<Gauge>
    package let prefixGrowthBytes: Labelled<Gauge>
    package let clientCertificates: Labelled<Gauge>
    package let clientCertificatesConnected: Labelled<Gauge>

    /// The label of all families that name keys. With authentication on, only users who may read all keys get these families.
    package static let keyLabel = "prefix"

    /// Ten milliseconds are among them, from which on a turn is logged.
    package static let turnBounds = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10]

    init(_ registry: MetricsRegistry) {
        turnDurationSeconds = registry.histogram(
            "covey_turn_duration_seconds", "How long the member's thread was busy before it looked at connections again",
            Self.turnBounds)
        loopConnections = registry.gauge("covey_loop_connections", "Connections of clients that are on further loops")
        loopReadsTotal = registry.counter("covey_loop_reads_total", "Ranges that further loops answered without the member's thread")
        refusedWritesTotal = registry.counters(
            "covey_refused_writes_total", "Writes refused with 'too many requests', by the part that could not keep up", ["reason"])
        refusedAppendsTotal = registry.counter(
            "covey_refused_appends_total", "Messages with entries left to be sent again because too many entries waited here")
        storeWaitingBytes = registry.gauge(
            "covey_store_waiting_bytes", "Memory taken by changes that the disk of the store does not have yet")
        storePinnedBytes = registry.gauge(
            "covey_store_pinned_bytes",
            "Bytes of the store that were freed but cannot be used again because somebody still reads an older state")
        storeCheckedBytesTotal = registry.counter(
            "covey_store_checked_bytes_total", "Bytes of the store that were read from its disk and compared with their checksums")
        storeCheckedTimestampSeconds = registry.gauge(
            "covey_store_checked_timestamp_seconds",
            "When the whole store had last been compared with its checksums; 0: not since the start")
        entriesWaitingBytes = registry.gauge(
            "covey_entries_waiting_bytes", "Memory taken by entries of the log that are not applied yet")
        accessLogLostTotal = registry.counter(
            "covey_access_log_lost_total", "Records of the access log that its disk did not take, or not in time")
        accessLogOmittedRefusalsTotal = registry.counter(
            "covey_access_log_omitted_refusals_total", "Refused calls left out of the access log because refusals had used their share")
        authEnabled = registry.gauge("covey_auth_enabled", "1 when authentication is on")
        quotaBytes = registry.gauges("covey_quota_bytes", "How much the keys below a prefix may take", [Self.keyLabel])
        quotaUsedBytes = registry.gauges("covey_quota_used_bytes", "How much the keys below a prefix with a quota take", [Self.keyLabel])
        prefixWrittenBytes = registry.gauges(
            "covey_prefix_written_bytes", "What was written below the busiest prefixes in the last hour, to the next 64 KiB",
            [Self.keyLabel])
        prefixGrowthBytes = registry.gauges(
            "covey_prefix_growth_bytes", "By how much the keys below these prefixes grew in the last hour, to the next 64 KiB",
            [Self.keyLabel])
        clientCertificates = registry.gauges(
            "covey_client_certificates", "Clients of the last day that showed a certificate, by the authority that vouches for them",
            ["authority"])
        clientCertificatesConnected = registry.gauges(
            "covey_client_certificates_connected", "The same of clients that are connected now", ["authority"])
    }
}
