// What follows each verified backup in a target: the changes since the previous backup are replayed and compared with it, older files are
// read again, and the target is pruned and its change files merged.

import Advice
import BackupModel
import BackupTargets
import Crypto
import Linux
import Primitives

actor TargetMaintainer {
    /// Limits the transfer per backup. A large target is thus read over several of them.
    private static let scrubBytesMax: Int64 = 1 << 30
    /// A replay needs disk space, so only one target has one at a time.
    private static let isReplaying = Mutex(false)

    private let settings: BackupRunner.Settings
    private let thread: BackupTargetThread
    private let ownKey: AgeIdentity
    private let space: StagingSpace
    private var scrubber = TargetScrubber()
    /// The previous backup, which `ownKey` decrypts.
    private var previous: BackupManifest?
    /// The files that were left after the last run.
    private var kept: BackupListing?
    /// Each problem is reported once, because a lost file never comes back.
    private var reported: Set<String> = []
    /// How many files the last run kept because they are not authenticated.
    private(set) var unauthenticatedFiles = 0

    init(_ settings: BackupRunner.Settings, _ target: TargetSettings, ownKey: AgeIdentity, _ space: StagingSpace) {
        (self.settings, thread, self.ownKey, self.space) = (settings, BackupTargetThread(target), ownKey, space)
    }

    /// Returns the damage that was not reported before. `recorded`: the revisions that this process has uploaded without a gap.
    func run(after backup: BackupManifest, recorded: Range<Int64>, log: @Sendable (String) -> Void) async throws(ArchiveError) -> [String] {
        let (settings, base, now) = (settings, previous, ClusterRevisionClock.now)
        previous = backup
        let all = try await listing()
        var found = all.withoutRivals(of: backup.name.timeline)
        let (scrubbed, problems) = try await thread.run { [scrubber, found] target throws(ArchiveError) in
            var scrubber = scrubber
            let problems = try scrubber.run(BackupArchive(target, settings.credentials.trust), found, bytesMax: Self.scrubBytesMax)
            return (scrubber, problems)
        }
        scrubber = scrubbed
        var damage = problems + vanished(from: all, now: now)
        if let base, recorded.contains(base.facts.revision), recorded.contains(backup.facts.revision),
            let difference = try await replay(from: base, to: backup, found, log)
        {
            // Pruning would let those changes stand in for this backup.
            try await thread.run { target throws(ArchiveError) in
                try onTarget { () throws(TargetError) in try target.writeAll(backup.name.pin, []) }
            }
            found.pinned.insert(backup.name)
            damage.append("\(difference); \(backup.name.short) is now pinned")
        }
        let verdict = try await thread.run { [found] target throws(ArchiveError) in
            try BackupPruner.prune(
                BackupArchive(target, settings.credentials.trust), found, uid: settings.uid, settings.backup.retention, now: now)
        }
        if let refusal = verdict.refusal { log("nothing was pruned: \(refusal)") }
        if !verdict.backups.isEmpty { log("\(verdict.backups.count) old backups were pruned") }
        unauthenticatedFiles = verdict.unauthenticated.count
        if unauthenticatedFiles > 0 { log(BackupReport.notice(unauthenticatedFiles: Int64(unauthenticatedFiles))) }
        let left = try await listing().withoutRivals(of: backup.name.timeline)
        try await thread.run { target throws(ArchiveError) in
            try BackupPruner.merge(BackupArchive(target, settings.credentials.trust), left, before: backup)
        }
        kept = left
        defer { reported.formUnion(damage) }
        return damage.filter { !reported.contains($0) }
    }

    /// The timeline of another cluster with this identity that uses the target.
    func conflict(with timeline: BackupTimeline) async throws(ArchiveError) -> BackupTimeline? {
        TimelineActivity([try await listing()]).conflict(with: timeline, now: ClusterRevisionClock.now)
    }

    private func listing() async throws(ArchiveError) -> BackupListing {
        try await thread.run { [settings] target throws(ArchiveError) in
            try BackupArchive(target, settings.credentials.trust).listing(of: settings.cluster, uid: settings.uid)
        }
    }

    /// The files that are gone although the retention policy would have kept them.
    private func vanished(from found: BackupListing, now: BackupTimestamp) -> [String] {
        guard var kept else { return [] }
        // Another cluster with this UID prunes its own timelines.
        let own = Set(kept.manifests.map(\.name.timeline))
        kept.changeFiles.removeAll { !own.contains($0.timeline) }
        let names = Set(found.allManifests.map(\.name))
        let backups = kept.manifests.map(\.name).filter { !names.contains($0) }
        let runs = Dictionary(grouping: found.changeFiles, by: \.run)
        let files = kept.changeFiles.filter { file in runs[file.run]?.contains { $0.sequence.contains(file.sequence.upperBound) } != true }
        // Another host or an operator may have pruned, after newer backups were taken.
        kept.manifests = kept.manifests.filter { !names.contains($0.name) } + found.manifests
        kept.pinned = found.pinned
        let verdict = settings.backup.retention.removable(kept, in: Set(kept.manifests.map(\.name.timeline)), now: now)
        let removable = Set(verdict.changeFiles)
        let lost =
            backups.filter { !verdict.backups.contains($0) }.map(\.manifest) + files.filter { !removable.contains($0) }.map { "\($0)" }
        return lost.prefix(1).map { "\($0) has disappeared" + (lost.count > 1 ? ", and \(lost.count - 1) more files" : "") }
    }

    /// Returns how the result differs from the cluster; nil if it matches, or if no replay is possible now.
    private func replay(
        from base: BackupManifest, to backup: BackupManifest, _ listing: BackupListing, _ log: @Sendable (String) -> Void
    ) async throws(ArchiveError) -> String? {
        // The earlier backup, the changes that the later one still has, and a file with both.
        let needed = 2 * (base.snapshot.bytes + backup.snapshot.bytes) + settings.bytesFree
        guard let reservation = await space.reserve(needed - settings.bytesFree),
            DiskSpace.freeBytes(settings.directory).map({ Int64(clamping: $0) >= needed }) != false
        else {
            log("the changes were not replayed, because \(settings.directory) has less than \(needed >> 20) MiB free")
            return nil
        }
        guard backup.facts.revision > base.facts.revision, !Self.isReplaying.withLock({ exchange(&$0, with: true) }) else { return nil }
        let path = "\(settings.directory)/\(BackupRunner.copies)replay.db"
        defer {
            FileSystem.removeGradually(path)
            withExtendedLifetime(reservation) {}
            Self.isReplaying.withLock { $0 = false }
        }
        let what = "the changes from \(base.name.short) to \(backup.name.short)"
        let chain = RestoreChain(.revision(backup.facts.revision), base: base, runs: listing.runs(of: base.name.timeline))
        do throws(ArchiveError) {
            _ = try await thread.run { [settings, ownKey] target throws(ArchiveError) in
                try BackupArchive(target, settings.credentials.trust).restore(
                    chain, with: [ownKey], to: .init(named: path), keepingHistoryFrom: backup.facts.compactRevision)
            }
        } catch .decryption(let name, .wrongKey) where name != base.snapshotName {
            // Their signature and hash are valid, but each worker has a key of its own.
            log("\(what) were not replayed, because another host has recorded some of them")
            return nil
        } catch {
            // An operator may have pruned meanwhile.
            let pruned = try await thread.run { [settings] target throws(ArchiveError) in
                try BackupArchive(target, settings.credentials.trust).listingIfPruned(chain, after: error)
            }
            return pruned == nil ? "\(what) cannot be replayed: \(error.cause)" : nil
        }
        let testRestore = TestRestore(binary: settings.binary, directory: settings.directory + BackupRunner.replayDirectory)
        if let difference = await testRestore.difference(of: path, from: backup.facts) { return "\(what) were replayed, but \(difference)" }
        log("\(what) were replayed, and give the cluster's hash")
        return nil
    }
}

extension BackupReport {
    package static func notice(unauthenticatedFiles count: Int64) -> String {
        "\(count) unauthenticated files are never pruned (see \(Remedy.show(.prunableBackups)))"
    }
}
