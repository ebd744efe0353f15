// A cumulative Prometheus histogram: for each bound, the number of requests that took at most that long. Subtracting two readings gives the
// histogram of the interval between them.

package struct LatencyBuckets: Sendable, Equatable {
    package struct Bucket: Sendable, Equatable {
        /// The upper bound in seconds.
        package var bound: Double
        /// The number of requests that took this long or less.
        package var count: UInt64
    }

    /// The buckets in the order of their bounds.
    package private(set) var all: [Bucket] = []

    package init() {}

    /// Series that differ only in their labels are added up.
    package mutating func add(_ bound: Double, _ count: UInt64) {
        if let place = all.firstIndex(where: { $0.bound == bound }) {
            all[place].count &+= count
        } else {
            all.append(Bucket(bound: bound, count: count))
        }
    }

    package var total: UInt64 { all.last?.count ?? 0 }

    /// The requests since the earlier reading. Nil if the counters were reset in between. Any smaller bucket count reveals that; the total
    /// does not, because it may already have grown past its earlier value.
    package func since(_ earlier: LatencyBuckets) -> LatencyBuckets? {
        guard all.count == earlier.all.count else { return nil }
        var between = LatencyBuckets()
        for (old, new) in zip(earlier.all, all) {
            guard new.count >= old.count else { return nil }
            between.all.append(Bucket(bound: new.bound, count: new.count - old.count))
        }
        return between
    }

    /// The given quantile in seconds; nil when nothing was counted. Values are assumed to be spread evenly within a bucket, as
    /// Prometheus does.
    package func quantile(_ share: Double) -> Double? {
        guard total > 0 else { return nil }
        let rank = Double(total) * share
        var lower = Bucket(bound: 0, count: 0)
        for bucket in all {
            if Double(bucket.count) >= rank {
                guard bucket.bound.isFinite, bucket.count > lower.count else { return lower.bound }
                return lower.bound + (bucket.bound - lower.bound) * (rank - Double(lower.count)) / Double(bucket.count - lower.count)
            }
            lower = bucket
        }
        return lower.bound
    }
}
