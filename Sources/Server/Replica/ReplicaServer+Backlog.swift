// Backpressure. Pending work takes memory, so it is bounded. Above a limit, writes are rejected as in etcd ("too many requests"), and a
// follower drops new entries until it has caught up; its leader then resends them.

import GRPC
import Linux
import Primitives
import Raft

package enum WriteBacklogKind: String, CaseIterable {
    /// Proposals whose callers wait for the result.
    case proposals
    /// Bytes that are not in the log yet.
    case log
    /// Changes that are not in the store yet.
    case store
    /// Entries that are not applied yet.
    case entries

    static let proposalsMax = 50_000
    static let entriesMax: LogIndex = 5_000
    static let entryBytesMax = 256 << 20

    fileprivate var explanation: String {
        switch self {
        case .proposals: "too many writes are waiting to be committed; check that a quorum of members is running"
        case .log: "the WAL disk cannot keep up with the writes; see etcd_disk_wal_fsync_duration_seconds"
        case .store: "the store's disk cannot keep up with the writes; see etcd_disk_backend_commit_duration_seconds"
        case .entries: "entries are committed faster than they are applied"
        }
    }
}

extension ReplicaServer {
    /// The backlog that is over its limit, if any. Checked on every write.
    var backlog: WriteBacklogKind? {
        if waiters.count > WriteBacklogKind.proposalsMax { return .proposals }
        if log.isBacklogged { return .log }
        if store.isBacklogged { return .store }
        if raft.log.committed > state.appliedIndex + WriteBacklogKind.entriesMax || raft.log.waitingBytes > WriteBacklogKind.entryBytesMax {
            return .entries
        }
        return nil
    }

    func refuse(_ reply: Reply, _ backlog: WriteBacklogKind) {
        metrics.refusedWrites[backlog, default: 0] += 1
        warnAboutBacklog(backlog)
        respond(reply, .failure(EtcdError.tooManyRequests))
    }

    /// Whether to ignore entries from the leader for now. It will send them again.
    func shouldDropAppend(_ message: Message) -> Bool {
        guard message.kind == .append, !message.entries.isEmpty, raft.waitingBytes > WriteBacklogKind.entryBytesMax else { return false }
        metrics.refusedAppends += 1
        warnAboutBacklog(store.isBacklogged ? .store : .entries)
        return true
    }

    /// Warns at most once in ten seconds, because the cause stays the same.
    private func warnAboutBacklog(_ backlog: WriteBacklogKind) {
        guard backlogLoggedAt == 0 || loop.now &- backlogLoggedAt > 10_000_000_000 else { return }
        backlogLoggedAt = loop.now
        warn(
            "rejecting writes because a backlog is full",
            [
                ("backlog", backlog.rawValue), ("reason", backlog.explanation), ("proposals", "\(waiters.count)"),
                ("store-bytes", "\(store.waitingBytes)"), ("entry-bytes", "\(raft.waitingBytes)"),
                ("refused-total", "\(metrics.refusedWrites.values.reduce(0, +))"),
            ])
    }
}
