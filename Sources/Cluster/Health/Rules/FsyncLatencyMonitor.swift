// Measures a member's disk latency from its own WAL fsync histogram, so no benchmark has to write to a disk that is in use.

import Primitives

package struct FsyncLatencyMonitor: Sendable {
    package static let family = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\""
    /// The minimum number of fsyncs for a meaningful p99. Fewer are accepted only if the fsyncs were too slow to reach this count.
    package static let syncsMin: UInt64 = 100
    /// A disk is slow if the member spends more than 1/`waitingShare` of its time waiting for it.
    private static let waitingShare: UInt64 = 4
    private static let span: UInt64 = 70_000_000_000

    private struct Sample: Sendable {
        var at: UInt64
        var buckets: LatencyBuckets
    }

    /// Ordered from oldest to newest.
    private var samples: [Sample] = []

    package init() {}

    /// Records a scrape of the metrics. A restart resets the counters, so earlier samples are then dropped.
    package mutating func record(_ page: String, at now: UInt64) {
        var buckets = LatencyBuckets()
        for line in page.split(separator: "\n") { if let (bound, count) = Self.bucket(line) { buckets.add(bound, count) } }
        guard !buckets.all.isEmpty else { return }
        if let last = samples.last?.buckets, buckets.since(last) == nil { samples = [] }
        samples.append(Sample(at: now, buckets: buckets))
        samples.removeAll { now &- $0.at > Self.span }
    }

    /// The p99 fsync latency of the last minute, in nanoseconds; nil if there were too few syncs or no recent sample. If there were few
    /// because each was slow, returns a lower bound of the median instead.
    package func slowest(at now: UInt64) -> UInt64? {
        guard let first = samples.first, let last = samples.last, now &- last.at < Self.span,
            let buckets = last.buckets.since(first.buckets), buckets.total > 0
        else { return nil }
        if buckets.total < Self.syncsMin { return Self.waits(buckets, last.at &- first.at) }
        return buckets.quantile(0.99).map(Self.nanoseconds)
    }

    private static func waits(_ buckets: LatencyBuckets, _ time: UInt64) -> UInt64? {
        var waited = 0.0
        var (lower, half) = (LatencyBuckets.Bucket(bound: 0, count: 0), 0.0)
        for bucket in buckets.all where bucket.count >= lower.count {
            waited += Double(bucket.count - lower.count) * max(0, lower.bound)
            if Double(lower.count) * 2 < Double(buckets.total) { half = lower.bound }
            lower = bucket
        }
        return nanoseconds(waited) > time / waitingShare ? nanoseconds(half) : nil
    }

    /// Capped at about a century, so that bad metrics cannot cause an overflow.
    private static func nanoseconds(_ seconds: Double) -> UInt64 { UInt64(min(max(0, seconds), 3e9) * 1e9) }

    private static func bucket(_ line: Substring) -> (bound: Double, count: UInt64)? {
        guard line.hasPrefix(family) else { return nil }
        let rest = line.dropFirst(family.count)
        guard let end = rest.firstIndex(of: "\""), let bound = Double(rest[..<end]),
            let count = rest.split(separator: " ").last.flatMap({ Double($0) }), count >= 0, count < 1e18
        else { return nil }
        return (bound, UInt64(count))
    }
}
