// The only code that deletes files in a target. A copy of an inventory has the original's name, UID and targets, so only a signature
// shows whose file it is. Each method checks one, whatever its caller has checked.

import BackupModel
import BackupTargets
import Primitives

package struct BackupRemover {
    /// A backup without a manifest that is this old is no longer being taken.
    private static let unfinishedSeconds: Int64 = 86_400

    private let archive: BackupArchive
    private let target: any PrunableTarget
    private let listing: BackupListing
    /// The timelines in which this cluster has an authenticated backup. Nothing is deleted in others.
    let timelines: Set<BackupTimeline>

    package init(_ archive: BackupArchive, _ listing: BackupListing, uid: String) throws(ArchiveError) {
        guard !archive.trust.acceptsUnsigned else { throw .failed("nothing is deleted in a target unless signatures are checked") }
        guard let target = archive.target as? any PrunableTarget else { throw .failed("\(archive.target.title) is read-only") }
        self.archive = archive
        self.target = target
        self.listing = listing
        timelines = Set(listing.manifests.filter { $0.uid == uid }.map(\.name.timeline))
    }

    /// Whether the file begins with a segment that this cluster has signed for it, or is gone already. A run has only one signer.
    func mayRemove(_ file: ChangeFileName) throws(ArchiveError) -> Bool {
        guard timelines.contains(file.timeline) else { return false }
        guard let start = try archive.readIfExists(file.description, ChangeSegmentHeader.bytesMax) else { return true }
        // An invalid header proves as little as an unknown signer.
        let header = try? ChangeSegment(line: Array(start.prefix { $0 != 0x0a }), in: file.description, archive.trust).header
        return header?.timeline == file.timeline && header?.run == file.run
    }

    /// Returns false if the file is kept, because it is not authenticated.
    @discardableResult func remove(_ file: ChangeFileName) throws(ArchiveError) -> Bool {
        guard try mayRemove(file) else { return false }
        try delete(file.description)
        return true
    }

    func remove(_ backup: BackupName) throws(ArchiveError) {
        try authenticate(backup)
        for file in listing.files(of: backup) { try delete(file) }
    }

    func removeHeartbeat(of timeline: BackupTimeline) throws(ArchiveError) {
        // A listing has only authenticated heartbeats.
        if timelines.contains(timeline), listing.heartbeats[timeline] != nil { try delete(timeline.heartbeatPath) }
    }

    /// A later timeline's record has everything that this one has decided.
    func removeRecord(of timeline: BackupTimeline) throws(ArchiveError) {
        guard timelines.contains(timeline) else { return }
        for name in [timeline.recordPath, timeline.rollbackMarkerPath] where listing.sizes[name] != nil { try delete(name) }
    }

    package func unpin(_ backup: BackupName) throws(ArchiveError) {
        try authenticate(backup)
        try delete(backup.pin)
    }

    /// Interrupted uploads have no signature. They belong to the cluster that signs the backups of their timeline.
    func removeUnfinished(now: BackupTimestamp) throws(ArchiveError) {
        for backup in listing.incomplete where timelines.contains(backup.timeline) {
            guard backup.taken.seconds < now.seconds - Self.unfinishedSeconds else { continue }
            for file in listing.files(of: backup) { try delete(file) }
        }
        for timeline in timelines { try onTarget { () throws(TargetError) in try target.removeUnfinished(timeline.directory, now: now) } }
    }

    private func authenticate(_ backup: BackupName) throws(ArchiveError) {
        guard timelines.contains(backup.timeline), listing.manifests.contains(where: { $0.name == backup }) else {
            throw .unauthenticated(name: backup.manifest, reason: "it may belong to another cluster, and was not changed")
        }
    }

    private func delete(_ name: String) throws(ArchiveError) { try onTarget { () throws(TargetError) in try target.remove(name) } }
}
