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
    /// The last revision that it certainly has. It is 0 if that is unknown, as for an etcd that runs but does not serve.
    package var revision: Int64
    /// The committed entries that a disk's store lacks. Each has at most one revision, and many have none.
    package var unapplied: Int64 = 0
    /// Up to when it has every write, in seconds since 1970; 0 if that is unknown.
    package var time: Int64

    /// The last Raft entry that it has; 0 if that is unknown. Leases, users and roles change without a new revision.
    package var index: LogIndex
    package var term: Term
    /// The last entry that is known to be committed. A leader that was cut off has many more, which were never acknowledged.
    package var commit: LogIndex

    package init(_ kind: Kind, timeline: ClusterID, revision: Int64, time: Int64, index: LogIndex, term: Term) {
        self.kind = kind
        self.timeline = timeline
        self.revision = revision
        self.time = time
        self.index = index
        self.term = term
        commit = index
    }

    /// `liveRevision` is what a running server reports, whose store cannot be inspected.
    package init(_ kind: Kind, _ state: OfflineMemberState, liveRevision: Int64? = nil) {
        self.init(
            kind, timeline: state.cluster, revision: state.revision ?? liveRevision ?? 0, time: state.changed,
            index: state.end.index, term: state.end.term)
        commit = state.commit
        if state.revision != nil { unapplied = Int64(clamping: state.commit - min(state.commit, state.applied)) }
    }

    private var revisionMax: Int64 { Int64(clamping: Int128(revision) + Int128(unapplied)) }

    package var revisionText: String { revision == 0 ? "unknown" : unapplied == 0 ? "\(revision)" : "\(revision) to \(revisionMax)" }

    package var name: String {
        switch kind {
        case .member(let host): "member \(host)"
        case .quarantine(let host, let entry): "quarantine \(host) \(entry)"
        case .backup(let target, _): "backup \(target)"
        }
    }

    package var isBackup: Bool { if case .backup = kind { true } else { false } }

    /// Whether the end of its log, which a recovery commits, may have everything that `other` is known to have beyond it.
    package func mayCatchUp(with other: RecoverySource) -> Bool {
        timeline == other.timeline && (term, index) >= (other.term, other.index)
            && Int128(other.revision) <= Int128(revisionMax) + Int128(index) - Int128(commit) && index > commit
    }

    /// What this source has beyond the committed entries of another one of its timeline; nil if nothing.
    package func lead(over other: RecoverySource) -> String? {
        guard timeline == other.timeline else { return nil }
        // As in an election, the log with the later end has every committed entry of the other.
        if !isBackup, !other.isBackup, (term, index) <= (other.term, other.index) { return nil }
        if other.revision > 0, revision > other.revisionMax {
            let isUpperBound = other.index > other.commit && other.term >= term
            return "\(isUpperBound ? "up to " : "")\(revision - other.revisionMax) revisions"
        }
        // A backup's index may be older than its revision.
        guard other.index > 0, !other.isBackup || isBackup || revision >= other.revision else { return nil }
        // A leader that was cut off has a long log, but lacks what later terms have committed.
        if isBackup, term > other.term { return "later log entries" }
        return commit > other.index ? "\(commit - other.index) log entries" : nil
    }
}

extension [RecoverySource] {
    /// The source that is furthest ahead of this one, if any.
    package func best(aheadOf source: RecoverySource) -> RecoverySource? {
        filter { $0.lead(over: source) != nil }.max {
            $1.lead(over: $0) != nil || $0.lead(over: $1) == nil && ($0.commit, $0.time) < ($1.commit, $1.time)
        }
    }
}
