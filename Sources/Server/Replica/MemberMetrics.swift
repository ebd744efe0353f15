// Counters that the member updates as it works. They are plain numbers on the main thread, read when /metrics is requested.

import Primitives

package struct MemberMetrics {
    package var applied: UInt64 = 0
    package var proposalsFailed: UInt64 = 0
    package var slowApplies: UInt64 = 0
    package var leasesExpired: UInt64 = 0
    package var leader = MemberID.none
    package var leaderChanges: UInt64 = 0
    package var readIndexesFailed: UInt64 = 0
    package var slowReadIndexes: UInt64 = 0
    package var defragmentsUnderWay = 0
    package var lateHeartbeats: UInt64 = 0
    /// The number of writes rejected with "too many requests", by the backlog that was full.
    package var refusedWrites: [WriteBacklog: UInt64] = [:]
    /// How many messages with entries from the leader were ignored because too many were waiting.
    package var refusedAppends: UInt64 = 0
    package var storeCheckedBytes: UInt64 = 0
    /// In seconds since 1970; 0 when the whole store was not read since the start.
    package var storeCheckedAt: UInt64 = 0
    /// In seconds since 1970; 0 when there was no compaction since the start.
    package var lastCompaction: Int64 = 0
}
