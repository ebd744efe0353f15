// Selects the full backup and the change files to read for a restore. It uses only names and manifests, so its reach is what the target
// promises. `ChangeStream` finds out what it really has.

import Primitives

/// The files of one run of segments. They may overlap, if a merge was interrupted.
package struct ChangeRun: Equatable, Sendable {
    package let files: [ChangeFileName]
    /// The files that follow each other from the run's first segment on.
    package let contiguous: [ChangeFileName]

    package var id: String { files[0].run }
    package var timeline: BackupTimeline { files[0].timeline }
    /// What the run's files reach, including those behind a missing one.
    package var end: RecoveryPoint { files.reduce(into: files[0].end) { $0.advance(to: $1.end) } }
    package var segmentCount: Int64 { contiguous.last.map { $0.sequence.upperBound + 1 } ?? 0 }
    package var isBroken: Bool { files.contains { $0.sequence.upperBound >= segmentCount } }

    /// `files` belong to one timeline. The runs are in the order of their beginnings.
    package static func all(_ files: [ChangeFileName]) -> [ChangeRun] {
        Dictionary(grouping: files, by: \.run).values.map { files in
            let sorted = files.sorted {
                ($0.sequence.lowerBound, $1.sequence.upperBound) < ($1.sequence.lowerBound, $0.sequence.upperBound)
            }
            var contiguous: [ChangeFileName] = []
            for file in sorted where file.sequence.contains(contiguous.last.map { $0.sequence.upperBound + 1 } ?? 0) {
                contiguous.append(file)
            }
            return ChangeRun(files: sorted, contiguous: contiguous)
        }.sorted { ($0.files[0].first, $0.files[0].complete, $0.id) < ($1.files[0].first, $1.files[0].complete, $1.id) }
    }

    /// Whether the backup has everything that is in this run.
    package func precedes(_ backup: BackupManifest) -> Bool { end.precedes(backup) }
}

package struct RestoreChain: Equatable, Sendable {
    package enum RestorePoint: Equatable, Sendable {
        /// Up to the last known change.
        case newest
        /// This backup, without any later changes.
        case backup(BackupName)
        /// Everything up to and including this revision.
        case revision(Int64)
        /// Everything that existed at this time.
        case moment(BackupTimestamp)
    }

    package var base: BackupManifest
    package var restorePoint: RestorePoint
    /// The runs that may have something that the base lacks.
    package var runs: [ChangeRun] = []
    package var heartbeat: ChangeSegmentHeader?
    /// How far the names of the files lead without a gap.
    package var reach: RecoveryPoint
    /// The furthest point that any file claims. If a restore of the newest data ends before it, something is missing.
    package var promised: RecoveryPoint
    /// A restore fails unless it includes this Raft entry. Two targets may have different users at the same revision.
    package var requiredIndex: UInt64 = 0
    /// A restore to a time at which nothing was recorded gives earlier data, but none from before this.
    package var requiredMoment = BackupTimestamp(seconds: 0)

    /// `runs` and `heartbeat` are those of the base's timeline.
    package init(_ restorePoint: RestorePoint, base: BackupManifest, runs: [ChangeRun], heartbeat: ChangeSegmentHeader? = nil) {
        (self.restorePoint, self.base) = (restorePoint, base)
        reach = base.point
        promised = reach
        if case .backup = restorePoint { return }
        // A busy cluster writes no heartbeat, so it can be of a run from long before the base, which may have another key.
        let heartbeat = heartbeat.flatMap { $0.end.precedes(base) ? nil : $0 }
        self.heartbeat = heartbeat
        self.runs = runs.filter { !$0.precedes(base) || $0.id == heartbeat?.run }
        for run in self.runs {
            promised.advance(to: run.end)
            guard let last = run.contiguous.last, run.contiguous[0].first <= reach.revision + 1 else { continue }
            reach.advance(to: last.end)
            if let heartbeat, heartbeat.run == run.id, heartbeat.sequence == run.segmentCount {
                reach.advance(to: heartbeat.end)
            }
        }
        if let heartbeat { promised.advance(to: heartbeat.end) }
    }
}
