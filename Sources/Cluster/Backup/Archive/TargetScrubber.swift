// Reads the files in a target again, and reports those that are damaged or gone. It needs no decryption key.

import BackupModel

package struct TargetScrubber: Sendable {
    /// The number of the pass in which each file was last read.
    private var lastRead: [String: Int] = [:]
    private var pass = 0

    package init() {}

    /// Reads at most about `bytesMax`, beginning with the files that were not read for the longest time. Returns what is wrong.
    package mutating func run(_ archive: BackupArchive, _ listing: BackupListing, bytesMax: Int64 = .max) throws(ArchiveError) -> [String] {
        var damage = listing.damage
        var checks: [(name: String, verify: () throws(ArchiveError) -> Void)] = []
        for timeline in Set(listing.manifests.map(\.name.timeline)).sorted() {
            // Older files may be signed under a CA that is no longer trusted.
            guard let oldest = listing.bases(of: timeline).first else { continue }
            for manifest in listing.bases(of: timeline) {
                checks.append((manifest.snapshotName, { () throws(ArchiveError) in try archive.verifyFiles(of: manifest) }))
            }
            for backup in listing.rejected where backup.manifest.name.timeline == timeline && backup.manifest.name > oldest.name {
                damage.append("\(ArchiveError.unauthenticated(name: backup.manifest.name.manifest, reason: backup.reason))")
            }
            for run in listing.runs(of: timeline) where !run.precedes(oldest) {
                if run.isBroken { damage.append("\(run.missingSegment)") }
                for file in run.files { checks.append((file.description, { () throws(ArchiveError) in try archive.stream.verify(file) })) }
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
