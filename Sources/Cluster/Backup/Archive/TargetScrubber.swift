// Reads the files in a target again, and reports those that are damaged or gone. It needs no decryption key.

import BackupModel
import JSON

package struct TargetScrubber: Sendable {
    /// The number of the pass in which each file was last read.
    private var lastRead: [String: Int] = [:]
    private var pass = 0

    package init() {}

    /// Reads at most about `bytesMax`, beginning with the files that were not read for the longest time. Returns what is wrong.
    package mutating func run(_ archive: BackupArchive, _ listing: BackupListing, bytesMax: Int64 = .max) throws(ArchiveError) -> [String] {
        var damage = listing.damage
        let verifier = FileVerifier(archive, listing)
        var checks: [(name: String, verify: () throws(ArchiveError) -> Void)] = []
        for timeline in Set(listing.manifests.map(\.name.timeline)).sorted() {
            // Older files may be signed under a CA that is no longer trusted.
            guard let oldest = listing.bases(of: timeline).first else { continue }
            for manifest in listing.bases(of: timeline) {
                checks.append((manifest.snapshotName, { () throws(ArchiveError) in try verifier.verify(manifest) }))
            }
            for backup in listing.rejected where backup.manifest.name.timeline == timeline && backup.manifest > oldest {
                if listing.isGivenUp(backup) { continue }
                damage.append("\(ArchiveError.unauthenticated(name: backup.manifest.name.manifest, reason: backup.reason))")
            }
            for run in listing.runs(of: timeline) where !run.precedes(oldest) {
                if try archive.isGivenUp(run, in: listing) { continue }
                if run.isBroken { damage.append("\(run.missingSegment)") }
                for file in run.files { checks.append((file.description, { () throws(ArchiveError) in try verifier.verify(file) })) }
            }
        }
        pass += 1
        var budget = bytesMax
        lastRead = Dictionary(checks.map { ($0.name, lastRead[$0.name] ?? 0) }) { first, _ in first }
        for check in checks.sorted(by: { lastRead[$0.name] ?? 0 < lastRead[$1.name] ?? 0 }) where budget > 0 {
            budget -= max(0, listing.sizes[check.name] ?? 0)
            lastRead[check.name] = pass
            do throws(ArchiveError) { try check.verify() } catch {
                guard error.isDamage else { throw error }
                damage.append("\(error)")
            }
        }
        return damage
    }
}

extension BackupArchive {
    /// Whether the changes end before the point that the files promise, and no eviction explains that.
    package func isCutShort(_ end: ChangeStream.End, in listing: BackupListing) throws(ArchiveError) -> Bool {
        let reached = end.point
        if reached.covers(end.chain.promised) { return false }
        // The changes after an older backup expire, so the remaining ones may belong to a backup that was given up.
        let base = end.chain.base
        let later = listing.rejected.filter { $0.manifest.name.timeline == base.name.timeline && $0.manifest > base }
        let hasOwnChanges = end.chain.runs.contains { $0.files[0].first <= base.facts.revision + 1 }
        if !hasOwnChanges, later.contains(where: listing.isGivenUp) { return false }
        for run in end.chain.runs where run.files[0].first <= reached.revision + 1 && run.end > reached {
            if try isGivenUp(run, in: listing) { return false }
        }
        return true
    }

    /// The counterpart of `BackupListing.isGivenUp`, which needs the run's first header.
    fileprivate func isGivenUp(_ run: ChangeRun, in listing: BackupListing) throws(ArchiveError) -> Bool {
        guard listing.hasBackup(after: run) else { return false }
        return try isFromDistrustedHost(run)
    }

    /// A run has only one signer.
    package func isFromDistrustedHost(_ run: ChangeRun) throws(ArchiveError) -> Bool {
        guard !trust.distrustedHosts.isEmpty, let first = run.files.first else { return false }
        let start = try readIfExists(first.description, ChangeSegmentHeader.bytesMax) ?? []
        // An invalid header is reported when the file is verified.
        guard let header = try? JSONValue(parsing: Array(start.prefix { $0 != 0x0a })) else { return false }
        return trust.isSignedByDistrustedHost(header)
    }
}

/// Verifies the files of a listing, which may have been merged or pruned since.
private final class FileVerifier {
    private let archive: BackupArchive
    /// Replaced when it names a missing file, so that one new listing explains all parts of a merged file.
    private var listing: BackupListing
    private var visited: Set<ChangeFileName> = []

    init(_ archive: BackupArchive, _ listing: BackupListing) { (self.archive, self.listing) = (archive, listing) }

    func verify(_ backup: BackupManifest) throws(ArchiveError) {
        do throws(ArchiveError) { try archive.verifyFiles(of: backup) } catch {
            guard error.isMissing else { throw error }
            try refresh(ifListed: backup.name.manifest, in: backup.name.timeline)
            guard listing.hasPruned(backup) else { throw error }
        }
    }

    func verify(_ file: ChangeFileName, attemptsLeft: Int = BackupArchive.attemptsMax) throws(ArchiveError) {
        guard visited.insert(file).inserted else { return }
        do throws(ArchiveError) { try archive.stream.verify(file) } catch {
            guard error.isMissing, attemptsLeft > 0 else { throw error }
            try refresh(ifListed: file.description, in: file.timeline)
            if listing.hasPruned(file) { return }
            guard let merged = listing.changeFiles.first(where: { $0.isMerged(from: file) }) else { throw error }
            try verify(merged, attemptsLeft: attemptsLeft - 1)
        }
    }

    private func refresh(ifListed name: String, in timeline: BackupTimeline) throws(ArchiveError) {
        if listing.sizes[name] != nil { listing = try archive.listing(of: timeline.cluster, uid: nil) }
    }
}
