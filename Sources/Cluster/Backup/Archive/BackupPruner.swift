// Deletes backups that the retention policy no longer keeps, and leftovers of interrupted backups, and merges change files. It runs only
// after a backup was verified in the target, so a failing target keeps everything it has.

import BackupModel
import BackupTargets
import Primitives

package enum BackupPruner {
    /// A backup without a manifest that is this old is no longer being taken.
    private static let unfinishedSeconds: Int64 = 86_400
    /// A run begins with each backup, and with each change of the backup host.
    private static let runsPerBackupMax = 8
    /// Damage at the beginning of a file costs all of it, so files are not merged beyond this size.
    private static let mergedBytesMax: Int64 = 256 << 20

    /// Touches only the timelines of the cluster with this UID. `reallyRemoves`: false to only report what would be deleted.
    package static func prune(
        _ archive: BackupArchive, _ listing: BackupListing, uid: String, _ retention: RetentionPolicy, now: BackupTimestamp,
        reallyRemoves: Bool = true
    ) throws(ArchiveError) -> RetentionPolicy.Verdict {
        let timelines = Set(listing.allManifests.filter { $0.uid == uid }.map(\.name.timeline))
        var verdict = retention.removable(listing, in: timelines, now: now)
        if let problem = listing.unreadable.first {
            verdict = RetentionPolicy.Verdict(refusal: "\(problem); no backups are pruned until that file is removed")
        }
        let (target, windowStart) = (archive.target, now.seconds - retention.pointInTimeSeconds)
        for backup in listing.manifests where verdict.backups.contains(backup.name) && backup.taken.seconds >= windowStart {
            if try followsDamage(backup, archive, listing) { verdict.backups.removeAll { $0 == backup.name } }
        }
        guard reallyRemoves, verdict.refusal == nil else { return verdict }
        let forgotten = listing.incomplete.filter { timelines.contains($0.timeline) && $0.taken.seconds < now.seconds - unfinishedSeconds }
        do throws(TargetError) {
            // Changes come first and the manifest second, so that an interrupted run leaves nothing that the next one would overlook.
            for file in verdict.changeFiles.reversed() { try target.remove(file.description) }
            for name in verdict.backups + forgotten {
                let files = [true, false].flatMap { [name.snapshot(isEncrypted: $0), name.operatorBundle(isEncrypted: $0)] }
                for file in [name.manifest] + files where listing.sizes[file] != nil { try target.remove(file) }
            }
            for timeline in timelines { try target.removeUnfinished(timeline.directory, now: now) }
        } catch { throw .target(error) }
        return verdict
    }

    /// The retention policy relies on file names. If the changes before a backup are damaged, later moments need that backup. Earlier
    /// runs were read when the backups that followed them were pruned.
    private static func followsDamage(_ backup: BackupManifest, _ archive: BackupArchive, _ listing: BackupListing) throws(ArchiveError)
        -> Bool
    {
        let previous = listing.bases(of: backup.name.timeline).last { $0.name < backup.name }
        let runs = listing.runs(of: backup.name.timeline).filter {
            $0.files[0].first <= backup.facts.revision && previous.map($0.precedes) != true
        }
        for file in runs.suffix(runsPerBackupMax).flatMap(\.files) where file.first <= backup.facts.revision {
            do throws(ArchiveError) { try archive.stream.verify(file) } catch {
                guard error.isDamage else { throw error }
                return true
            }
        }
        return false
    }

    /// Merges the files of each run that `backup` has superseded. A run with a damaged file is left as it is.
    package static func merge(_ archive: BackupArchive, _ listing: BackupListing, before backup: BackupManifest) throws(ArchiveError) {
        let timelines = Set(listing.manifests.filter { $0.uid == backup.uid }.map(\.name.timeline))
        for run in timelines.flatMap(listing.runs) where run.files.count > 1 && !run.isBroken && run.end.moment < backup.taken {
            do throws(ArchiveError) {
                // An interrupted merge leaves its parts behind.
                let leftovers = run.files.filter { !run.contiguous.contains($0) }
                for file in run.contiguous where !leftovers.isEmpty { try archive.stream.verify(file) }
                for file in leftovers { try onTarget { () throws(TargetError) in try archive.target.remove(file.description) } }
                for group in groups(run.contiguous, listing) where group.count > 1 { try archive.stream.merge(group) }
            } catch { guard error.isDamage else { throw error } }
        }
    }

    private static func groups(_ files: [ChangeFileName], _ listing: BackupListing) -> [[ChangeFileName]] {
        var (groups, bytes) = ([[ChangeFileName]](), mergedBytesMax)
        for file in files {
            let size = min(max(1, listing.sizes[file.description] ?? 0), mergedBytesMax)
            if bytes + size > mergedBytesMax {
                groups.append([])
                bytes = 0
            }
            groups[groups.count - 1].append(file)
            bytes += size
        }
        return groups
    }
}
