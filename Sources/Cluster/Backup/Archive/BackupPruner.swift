// Deletes backups that the retention policy no longer keeps, and leftovers of interrupted backups, and merges change files. It runs only
// after a backup was verified in the target, so a failing target keeps everything it has.

import BackupModel
import Primitives

package enum BackupPruner {
    /// Damage at the beginning of a file costs all of it, so files are not merged beyond this size.
    private static let mergedBytesMax: Int64 = 256 << 20

    /// Deletes only what the cluster with this UID has signed. `reallyRemoves`: false to only report what would be deleted.
    package static func prune(
        _ archive: BackupArchive, _ listing: BackupListing, uid: String, _ retention: RetentionPolicy, now: BackupTimestamp,
        reallyRemoves: Bool = true
    ) throws(ArchiveError) -> RetentionPolicy.Verdict {
        let remover = try BackupRemover(archive, listing, uid: uid)
        var planner = PruningPlanner(archive, listing)
        var verdict: RetentionPolicy.Verdict
        if let problem = listing.unreadable.first {
            verdict = RetentionPolicy.Verdict(refusal: "\(problem); no backups are pruned until that file is removed")
        } else {
            verdict = try planner.removable(retention, in: remover.timelines, now: retention.pruningTime(listing, now: now))
        }

        // A heartbeat without its changes would look like a loss, and so would a run without its first files.
        for timeline in verdict.heartbeats where reallyRemoves { try remover.removeHeartbeat(of: timeline) }
        // Changes come first and the manifest second, so that an interrupted run leaves nothing that the next one would overlook.
        var kept = Set(listing.changeFiles.filter { !remover.timelines.contains($0.timeline) })
        for file in verdict.changeFiles.reversed() {
            let isRemoved = try reallyRemoves ? remover.remove(file) : remover.mayRemove(file)
            if !isRemoved { kept.insert(file) }
        }
        verdict.changeFiles.removeAll(where: kept.contains)
        verdict.unauthenticated = (kept.map(\.description) + listing.rejected.flatMap { listing.files(of: $0.manifest.name) }).sorted()
        guard reallyRemoves, verdict.refusal == nil else { return verdict }

        let remaining = listing.manifests.map(\.name).filter { !verdict.backups.contains($0) }.map(\.timeline)
        for timeline in remover.timelines.subtracting(remaining) { try remover.removeRecord(of: timeline) }
        for backup in verdict.backups { try remover.remove(backup) }
        try remover.removeUnfinished(now: now)
        return verdict
    }

    /// Merges the files of each run that `backup` has superseded. A run with a damaged file is left as it is.
    package static func merge(_ archive: BackupArchive, _ listing: BackupListing, before backup: BackupManifest) throws(ArchiveError) {
        let remover = try BackupRemover(archive, listing, uid: backup.uid)
        for run in remover.timelines.flatMap(listing.runs) where run.files.count > 1 && !run.isBroken && run.end.moment < backup.taken {
            do throws(ArchiveError) {
                // An interrupted merge leaves its parts behind.
                let leftovers = run.files.filter { !run.contiguous.contains($0) }
                for file in run.contiguous where !leftovers.isEmpty { try archive.stream.verify(file) }
                for file in leftovers { try remover.remove(file) }
                for group in groups(run.contiguous, listing) where group.count > 1 { try archive.stream.merge(group, remover) }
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

/// The retention policy relies on file names. This reads whatever takes the place of a backup, before that backup may be deleted.
private struct PruningPlanner {
    private let archive: BackupArchive
    /// Without the full backups that were found to be damaged.
    private var listing: BackupListing
    private var results: [String: Bool] = [:]

    init(_ archive: BackupArchive, _ listing: BackupListing) { (self.archive, self.listing) = (archive, listing) }

    mutating func removable(_ retention: RetentionPolicy, in timelines: Set<BackupTimeline>, now: BackupTimestamp) throws(ArchiveError)
        -> RetentionPolicy.Verdict
    {
        var verdict = retention.removable(listing, in: timelines, now: now)
        while let damaged = try damagedSubstitute(verdict) {
            listing.manifests.removeAll { $0.name == damaged }
            verdict = retention.removable(listing, in: timelines, now: now)
        }
        for timeline in timelines {
            var base: BackupManifest?
            for backup in listing.bases(of: timeline) {
                if verdict.backups.contains(backup.name) {
                    guard backup.taken.seconds >= now.seconds - retention.pointInTimeSeconds else { continue }
                    if let base, try areChangesIntact(from: base, to: backup) { continue }
                    verdict.backups.removeAll { $0 == backup.name }
                    guard try isIntact(backup) else { continue }
                }
                base = backup
            }
        }
        return verdict
    }

    /// A damaged backup that would remain next to a deleted one, or after deleted changes.
    private mutating func damagedSubstitute(_ verdict: RetentionPolicy.Verdict) throws(ArchiveError) -> BackupName? {
        var substitutes: [BackupManifest?] = []
        let ascending = TimelineHistory(listing.manifests).entries.flatMap { listing.bases(of: $0.timeline) }
        let isKept = { (backup: BackupManifest) in !verdict.backups.contains(backup.name) }
        for index in ascending.indices where !isKept(ascending[index]) {
            substitutes += [ascending[..<index].last(where: isKept), ascending[index...].first(where: isKept)]
        }
        for (timeline, files) in Dictionary(grouping: verdict.changeFiles, by: \.timeline) {
            let runs = ChangeRun.all(files)
            substitutes.append(listing.bases(of: timeline).first { backup in isKept(backup) && runs.allSatisfy { $0.precedes(backup) } })
        }
        for case let backup? in substitutes where try !isIntact(backup) { return backup.name }
        return nil
    }

    private mutating func areChangesIntact(from base: BackupManifest, to backup: BackupManifest) throws(ArchiveError) -> Bool {
        for run in listing.runs(of: base.name.timeline) where !run.precedes(base) {
            for file in run.files where file.first <= backup.facts.revision {
                guard try isIntact(file.description, { archive throws(ArchiveError) in try archive.stream.verify(file) }) else {
                    return false
                }
            }
        }
        return true
    }

    private mutating func isIntact(_ backup: BackupManifest) throws(ArchiveError) -> Bool {
        try isIntact(backup.snapshotName) { archive throws(ArchiveError) in try archive.verifyFiles(of: backup) }
    }

    private mutating func isIntact(_ name: String, _ verify: (BackupArchive) throws(ArchiveError) -> Void) throws(ArchiveError) -> Bool {
        if let known = results[name] { return known }
        var isIntact = true
        do throws(ArchiveError) { try verify(archive) } catch {
            guard error.isDamage else { throw error }
            isIntact = false
        }
        results[name] = isIntact
        return isIntact
    }
}
