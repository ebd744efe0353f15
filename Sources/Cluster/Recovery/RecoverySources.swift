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
    package var revision: Int64
    /// Up to when it has every write, in seconds since 1970; 0 if that is unknown.
    package var time: Int64

    package init(_ kind: Kind, timeline: ClusterID, revision: Int64, time: Int64) {
        (self.kind, self.timeline, self.revision, self.time) = (kind, timeline, revision, time)
    }

    /// `liveRevision` is what a running server reports, whose store cannot be inspected.
    package init(_ kind: Kind, _ state: OfflineMemberState, liveRevision: Int64? = nil) {
        // Entries beyond the commit index do not count, because a leader that was cut off has many that were never acknowledged.
        let unapplied = Int64(clamping: state.commit - min(state.commit, state.applied))
        self.init(kind, timeline: state.cluster, revision: state.revision.map { $0 + unapplied } ?? liveRevision ?? 0, time: state.changed)
    }

    package var name: String {
        switch kind {
        case .member(let host): "member \(host)"
        case .quarantine(let host, let entry): "quarantine \(host) \(entry)"
        case .backup(let target, _): "backup \(target)"
        }
    }

    package var isBackup: Bool { if case .backup = kind { true } else { false } }
}

extension [RecoverySource] {
    /// The backup of the current timeline that has writes which the member lacks, if there is one.
    package func backup(aheadOf member: RecoverySource, in timeline: ClusterID) -> RecoverySource? {
        filter { $0.isBackup && $0.timeline == timeline && $0.revision > member.revision }.max {
            ($0.revision, $0.time) < ($1.revision, $1.time)
        }
    }

    /// How many revisions the other sources of the timeline are known to have beyond this one.
    package func knownLoss(of source: RecoverySource) -> Int64 {
        (filter { $0.timeline == source.timeline }.map(\.revision).max() ?? source.revision) - source.revision
    }
}
