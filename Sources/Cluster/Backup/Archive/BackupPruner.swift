// Deletes backups that the retention policy no longer keeps, and leftovers of interrupted backups. It runs only after a backup was verified
// in the target, so a failing target keeps everything it has.

import BackupModel
import BackupTargets
import Primitives

package enum BackupPruner {
    package struct Result: Equatable, Sendable {
        package var backups: [BackupName] = []
        package var segments = 0
        /// Why nothing was deleted.
        package var refusal: String?
    }

    /// A backup without a manifest that is this old is no longer being taken.
    private static let unfinishedSeconds: Int64 = 86_400

    /// `reallyRemoves`: false to only report what would be deleted.
    package static func run(
        _ target: any BackupTarget, _ timeline: BackupTimeline, _ retention: RetentionPolicy, now: BackupTimestamp,
        reallyRemoves: Bool = true
    ) throws(ArchiveError) -> Result {
        let contents = try BackupArchive(target).contents(of: timeline.cluster)
        let verdict = retention.removable(
            contents.manifests.filter { $0.name.timeline == timeline }, contents.segments.filter { $0.timeline == timeline }, now: now)
        if let refusal = verdict.refusal { return Result(refusal: refusal) }
        guard contents.unreadable.isEmpty else {
            return Result(refusal: "\(contents.unreadable[0]); no backups are pruned until this is fixed")
        }
        let result = Result(backups: verdict.backups, segments: verdict.segments.count)
        guard reallyRemoves else { return result }
        let forgotten = contents.incomplete.filter { $0.timeline == timeline && $0.taken.seconds < now.seconds - unfinishedSeconds }
        do throws(TargetError) {
            for name in verdict.backups + forgotten { try remove(name, target) }
            for segment in verdict.segments { try target.remove("\(segment)") }
            try target.removeUnfinished(timeline.directory, now: now)
        } catch { throw .target(error) }
        return result
    }

    /// The manifest is deleted first, so that every listed backup exists.
    private static func remove(_ name: BackupName, _ target: any BackupTarget) throws(TargetError) {
        try target.remove(name.manifest)
        for isEncrypted in [true, false] {
            try target.remove(name.snapshot(isEncrypted: isEncrypted))
            try target.remove(name.operatorBundle(isEncrypted: isEncrypted))
        }
    }
}
