// Counters that the member updates as it works. They are plain numbers on the main thread, read when /metrics is requested.

import Compatibility

package struct MemberMetrics {
    package var applied: UInt64 = 0
    package var proposalsFailed: UInt64 = 0
    package var slowApplies: UInt64 = 0
    package var leasesExpired: UInt64 = 0
    package var leaderChanges: UInt64 = 0
    package var readIndexesFailed: UInt64 = 0
    package var slowReadIndexes: UInt64 = 0
    package var defragmentsUnderWay = 0
    package var lateHeartbeats: UInt64 = 0
    /// The number of writes rejected with "too many requests", by the backlog that was full.
    package var refusedWrites: [WriteBacklogKind: UInt64] = [:]
    /// The number of appends from the leader that were dropped because of the write backlog.
    package var refusedAppends: UInt64 = 0
    /// The number of writes from other members that were dropped before they reached Raft.
    package var droppedForwardedWrites: UInt64 = 0
    /// The number of attempts to hand over the leadership, by what had stalled.
    package var handovers: [StallCause: UInt64] = [:]
    package var storeCheckedBytes: UInt64 = 0
    /// When the last full check of the store ended, in seconds since 1970; 0 if none has since startup.
    package var storeCheckedAt: UInt64 = 0
    /// When the last compaction ended, in seconds since 1970; 0 if none has since startup.
    package var lastCompaction: Int64 = 0
}

package enum WriteBacklogKind: String, CaseIterable {
    /// Proposals whose callers wait for the result.
    case proposals
    /// Bytes that are not in the log yet.
    case log
    /// Changes that are not in the store yet.
    case store
    /// Entries that are not applied yet.
    case entries

    var explanation: String {
        switch self {
        case .proposals: "too many writes are waiting to be committed: the cluster is overloaded, or a quorum is not running"
        case .log: "the WAL disk cannot keep up with the writes; see etcd_disk_wal_fsync_duration_seconds"
        case .store: "the store's disk cannot keep up with the writes; see etcd_disk_backend_commit_duration_seconds"
        case .entries: "entries are committed faster than they are applied"
        }
    }
}

package enum StallCause: String, CaseIterable {
    case wal, store, network

    package var healthMessage: String { "covey: \(StatusMarker.stalled): \(explanation)" }

    package var explanation: String {
        switch self {
        case .wal: "syncs of the WAL hang or are too slow; check the WAL's disk"
        case .store: "commits of the store hang or are too slow; check the disk of the data directory"
        case .network: "entries do not reach the other members in time; check this host's network"
        }
    }
}
