// The counters in a member's metrics that describe load and latency. Two readings give a `MemberRates`. The metric names are etcd's, so
// this works for etcd members too.

package struct MemberCounters: Sendable, Equatable {
    package var puts = 0.0
    package var deletions = 0.0
    package var ranges = 0.0
    /// The number of requests that the server logged as slow.
    package var slowRequests = 0.0
    package var leaderChanges = 0.0
    package var storeBytes = 0.0
    package var quotaBytes = 0.0
    package var keys = 0.0
    package var watchers = 0.0
    package var memoryBytes = 0.0
    package var processorSeconds = 0.0
    /// Write latency, from proposal to response.
    package var writes = LatencyBuckets()
    /// The latency of the log's syncs.
    package var syncs = LatencyBuckets()

    /// Write statistics by key prefix. Only Covey members report these.
    package var prefixes: [String: TopPrefix] = [:]
    /// With authentication on, members report prefixes only to users who may read all keys.
    package var isAuthEnabled = false
    /// Whether the member has a metric that etcd lacks.
    package var isCovey = false

    /// Nil if the text is not a member's metrics.
    package init?(_ page: [UInt8]) {
        var isMember = false
        for line in page.split(separator: 0x0a) where line.first != UInt8(ascii: "#") {
            guard let nameEnd = line.firstIndex(where: { $0 == UInt8(ascii: "{") || $0 == UInt8(ascii: " ") }),
                Self.isWanted(line[..<nameEnd]), let blank = line.lastIndex(of: UInt8(ascii: " ")),
                let value = Double(String(decoding: line[(blank + 1)...], as: UTF8.self)), abs(value) < 1e18
            else { continue }
            let name = String(decoding: line[..<nameEnd], as: UTF8.self)
            if name.hasPrefix(Self.ofPrefixes) {
                record(name, value, of: line[nameEnd..<blank])
                continue
            }
            if value < 0 { continue }
            isMember = isMember || name == "etcd_server_has_leader"
            record(name, value, Self.bound(line[nameEnd..<blank]))
        }
        guard isMember else { return nil }
    }

    /// Whether a metric is one of those that are read. This check skips most lines quickly.
    private static func isWanted(_ name: ArraySlice<UInt8>) -> Bool {
        name.count > 12 && (name.first == UInt8(ascii: "e") || name.first == UInt8(ascii: "p") || name.starts(with: ofPrefixes.utf8))
            || name.elementsEqual(authEnabled.utf8)
    }

    private static let authEnabled = "covey_auth_enabled"
    private static let ofPrefixes = "covey_prefix_"

    /// Records one metric line. `labels` is its raw label text, such as `{prefix="/registry/pods/"}`, with quotes and backslashes escaped.
    private mutating func record(_ name: String, _ value: Double, of labels: ArraySlice<UInt8>) {
        let start = "{prefix=\"".utf8
        guard labels.starts(with: start), labels.suffix(2).elementsEqual("\"}".utf8) else { return }
        var text: [UInt8] = []
        var isEscaped = false
        for byte in labels.dropFirst(start.count).dropLast(2) {
            isEscaped = !isEscaped && byte == UInt8(ascii: "\\")
            if !isEscaped { text.append(byte) }
        }
        let prefix = String(decoding: text, as: UTF8.self)
        guard prefixes.count < Self.prefixesMax || prefixes[prefix] != nil else { return }
        switch name {
        case "covey_prefix_written_bytes": prefixes[prefix, default: TopPrefix(prefix)].writtenBytes = value
        case "covey_prefix_growth_bytes": prefixes[prefix, default: TopPrefix(prefix)].growthBytes = value
        default: break
        }
    }

    private static let prefixesMax = 100

    /// The bound of a bucket: `le="0.001"`.
    private static func bound(_ labels: ArraySlice<UInt8>) -> Double? {
        guard let quote = labels.dropLast().lastIndex(of: UInt8(ascii: "\"")), labels.last == UInt8(ascii: "}") else { return nil }
        guard let start = labels[..<quote].lastIndex(of: UInt8(ascii: "\"")), start - 3 >= labels.startIndex,
            labels[(start - 3)..<start].elementsEqual("le=".utf8)
        else { return nil }
        return Double(String(decoding: labels[(start + 1)..<quote], as: UTF8.self))
    }

    private mutating func record(_ name: String, _ value: Double, _ bound: Double?) {
        switch name {
        case "etcd_mvcc_put_total": puts = value
        case "etcd_mvcc_delete_total": deletions = value
        case "etcd_mvcc_range_total": ranges = value
        case "etcd_server_slow_apply_total", "etcd_server_slow_read_indexes_total": slowRequests += value
        case "etcd_server_leader_changes_seen_total": leaderChanges = value
        case "etcd_mvcc_db_total_size_in_use_in_bytes": storeBytes = value
        case "etcd_server_quota_backend_bytes": quotaBytes = value
        case "etcd_debugging_mvcc_keys_total": keys = value
        case "etcd_debugging_mvcc_watcher_total": watchers = value
        case "process_resident_memory_bytes": memoryBytes = value
        case Self.authEnabled: (isAuthEnabled, isCovey) = (value > 0, true)
        case "process_cpu_seconds_total": processorSeconds = value
        case "etcd_server_request_duration_seconds_bucket": if let bound { writes.add(bound, UInt64(value)) }
        case "etcd_disk_wal_fsync_duration_seconds_bucket": if let bound { syncs.add(bound, UInt64(value)) }
        default: break
        }
    }
}
