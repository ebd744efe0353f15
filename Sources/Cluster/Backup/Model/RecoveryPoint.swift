// The order of backups and changes within a timeline. Users, roles and leases change without a new revision, so the Raft index orders the
// states of one revision. The time decides only between identical states, because a clock may have been wrong.

/// The state of a cluster at a revision, which was the current one at `moment`.
package struct RecoveryPoint: Equatable, Sendable, Comparable, CustomStringConvertible {
    package var revision: Int64
    /// The last Raft entry that the state includes. It is 0 in the files of release 0.1.
    package var index: UInt64
    package var moment: BackupTimestamp

    package init(revision: Int64, index: UInt64 = 0, moment: BackupTimestamp) {
        self.revision = revision
        self.index = index
        self.moment = moment
    }

    package mutating func advance(to other: RecoveryPoint) {
        revision = max(revision, other.revision)
        index = max(index, other.index)
        moment = max(moment, other.moment)
    }

    /// Whether this point is behind the other one in no respect.
    package func covers(_ other: RecoveryPoint) -> Bool { revision >= other.revision && index >= other.index && moment >= other.moment }

    /// Whether the backup has this state or a later one, and changes up to this point extend neither its data nor its time.
    package func precedes(_ backup: BackupManifest) -> Bool {
        guard revision == backup.facts.revision else { return revision < backup.facts.revision }
        return index <= backup.facts.index && moment < backup.name.taken
    }

    package var description: String { "revision \(revision), as of \(BackupTimestamp(seconds: moment.seconds))" }

    package static func < (a: RecoveryPoint, b: RecoveryPoint) -> Bool { (a.revision, a.index, a.moment) < (b.revision, b.index, b.moment) }
}

extension BackupManifest: Comparable {
    package var point: RecoveryPoint { RecoveryPoint(revision: facts.revision, index: facts.index, moment: taken) }

    package static func < (a: BackupManifest, b: BackupManifest) -> Bool { (a.name.timeline, a.point) < (b.name.timeline, b.point) }
}

extension ChangeFileName {
    package var end: RecoveryPoint { RecoveryPoint(revision: last, index: index, moment: complete) }
}

extension ChangeSegmentHeader {
    package var end: RecoveryPoint { RecoveryPoint(revision: last, index: index, moment: complete) }
}
