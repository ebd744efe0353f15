// Compares everything that a cluster could continue with: members' disks, quarantined data and backups.

import Primitives

package struct RecoverySource: Sendable, Equatable {
    package enum Kind: Sendable, Equatable {
        case member(host: String)
        case quarantine(host: String, entry: String)
        case backup(target: String, isEncrypted: Bool)
    }

    package var kind: Kind
    package var timeline: ClusterID
    /// The last revision that is known to be committed. For a disk it is an upper bound, because not every log entry has a revision.
    /// It is 0 if it is unknown, as for an etcd that runs but does not serve.
    package var revision: Int64
    /// Up to when it has every write, in seconds since 1970; 0 if that is unknown.
    package var time: Int64

    /// The last Raft entry that it has; 0 if that is unknown. Leases, users and roles change without a new revision.
    package var index: LogIndex
    package var term: Term

    package init(_ kind: Kind, timeline: ClusterID, revision: Int64, time: Int64, index: LogIndex, term: Term) {
        self.term = term
        (self.kind, self.timeline, self.revision, self.time, self.index) = (kind, timeline, revision, time, index)
    }

    /// `liveRevision` is what a running server reports, whose store cannot be inspected.
    package init(_ kind: Kind, _ state: OfflineMemberState, liveRevision: Int64? = nil) {
        // Entries beyond the commit index do not count, because a leader that was cut off has many that were never acknowledged.
        let unapplied = Int64(clamping: state.commit - min(state.commit, state.applied))
        self.init(
            kind, timeline: state.cluster, revision: state.revision.map { $0 + unapplied } ?? liveRevision ?? 0, time: state.changed,
            index: state.end.index, term: state.end.term)
    }

    package var name: String {
        switch kind {
        case .member(let host): "member \(host)"
        case .quarantine(let host, let entry): "quarantine \(host) \(entry)"
        case .backup(let target, _): "backup \(target)"
        }
    }

    package var isBackup: Bool { if case .backup = kind { true } else { false } }

    /// What this source has beyond another one of its timeline; nil if nothing.
    package func lead(over other: RecoverySource) -> String? {
        guard timeline == other.timeline else { return nil }
        if other.revision > 0, revision > other.revision { return "\(revision - other.revision) revisions" }
        // The end of a disk's log may never have been committed, so only a backup's index counts.
        guard isBackup, other.index > 0 else { return nil }
        // A leader that was cut off has a long log, but lacks what later terms have committed.
        if term > other.term { return "later log entries" }
        return index > other.index ? "\(index - other.index) log entries" : nil
    }
}

extension [RecoverySource] {
    /// The source that is furthest ahead of this one, if any.
    package func best(aheadOf source: RecoverySource) -> RecoverySource? {
        filter { $0.lead(over: source) != nil }.max { ($0.revision, $0.index, $0.time) < ($1.revision, $1.index, $1.time) }
    }
}
