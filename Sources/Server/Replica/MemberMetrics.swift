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
    package var refusedWrites: [WriteBacklogKind: UInt64] = [:]
    /// The number of appends from the leader that were dropped because of the write backlog.
    package var refusedAppends: UInt64 = 0
    package var storeCheckedBytes: UInt64 = 0
    /// When the last full check of the store ended, in seconds since 1970; 0 if none has since startup.
    package var storeCheckedAt: UInt64 = 0
    /// When the last compaction ended, in seconds since 1970; 0 if none has since startup.
    package var lastCompaction: Int64 = 0
}
