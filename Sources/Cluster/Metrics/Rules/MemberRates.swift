// A member's request rates and latencies, computed from two readings of its counters. The aggregate for the cluster is one point in the
// plots of the status page.

package struct MemberRates: Sendable, Equatable {
    /// Writes per second.
    package var writes: Double
    package var reads: Double
    package var slowRequests: Double
    /// The p99 write latency in seconds; nil if there were no writes.
    package var writeTime: Double?
    package var syncTime: Double?
    package var leaderChanges: Double
    package var storeBytes: Double
    package var keys: Double
    package var watchers: Double
    package var memoryBytes: Double
    /// CPU use, as a fraction of one core.
    package var processorShare: Double

    /// Nil when the member was restarted in between.
    init?(_ before: MemberCounters, _ now: MemberCounters, seconds: Double) {
        guard seconds > 0, now.puts >= before.puts, now.ranges >= before.ranges, now.deletions >= before.deletions,
            now.leaderChanges >= before.leaderChanges, now.processorSeconds >= before.processorSeconds,
            let syncs = now.syncs.since(before.syncs)
        else { return nil }
        writes = (now.puts - before.puts + now.deletions - before.deletions) / seconds
        reads = (now.ranges - before.ranges) / seconds
        slowRequests = max(0, now.slowRequests - before.slowRequests) / seconds
        // A request type appears in the metrics only after its first request, so the number of buckets can grow.
        writeTime = (now.writes.since(before.writes) ?? now.writes).quantile(0.99)
        syncTime = syncs.quantile(0.99)
        leaderChanges = now.leaderChanges - before.leaderChanges
        storeBytes = now.storeBytes
        keys = now.keys
        watchers = now.watchers
        memoryBytes = now.memoryBytes
        processorShare = (now.processorSeconds - before.processorSeconds) / seconds
    }
}

/// Computes the members' rates from repeated readings of their counters.
package struct RateTracker: Sendable {
    private var last: [String: (counts: MemberCounters, at: UInt64)] = [:]

    package init() {}

    /// Each member's rates since its previous reading; the first reading gives none. `now`: monotonic nanoseconds.
    package mutating func record(_ counts: [String: MemberCounters], at now: UInt64) -> [String: MemberRates] {
        var rates: [String: MemberRates] = [:]
        for (member, counts) in counts {
            if let before = last[member] {
                rates[member] = MemberRates(before.counts, counts, seconds: Double(now &- before.at) / 1e9)
            }
            last[member] = (counts, now)
        }
        // Members that are gone are forgotten after a while.
        last = last.filter { now &- $0.value.at < 600_000_000_000 }
        return rates
    }
}

/// One point of the plots on the status page.
package struct ClusterRates: Sendable, Equatable {
    /// Seconds since 1970.
    package var time: Int64
    package var writes: Float
    package var reads: Float
    /// The p99 write latency of the slowest member; negative if there were no writes.
    package var writeTime: Float
    package var syncTime: Float
    package var storeBytes: Float
    package var leaderChanges: Float

    /// Nil if no member has rates.
    package init?(_ members: [String: MemberRates], time: Int64) {
        guard !members.isEmpty else { return nil }
        func most(_ value: (MemberRates) -> Double?) -> Float { Float(members.values.compactMap(value).max() ?? -1) }
        self.time = time
        // Every member applies every write, so writes take the maximum. Each serves its own reads, so reads are summed.
        writes = most(\.writes)
        reads = Float(members.values.reduce(0) { $0 + $1.reads })
        writeTime = most(\.writeTime)
        syncTime = most(\.syncTime)
        storeBytes = most(\.storeBytes)
        leaderChanges = most(\.leaderChanges)
    }
}
