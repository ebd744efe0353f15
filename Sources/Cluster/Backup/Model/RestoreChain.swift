// Selects the full backup and the change segments needed to restore to a revision or a point in time. It uses only names and manifests, so
// a plan can be shown before anything is downloaded or decrypted.

import JSON
import Primitives

/// A heartbeat stored beside the segments: at `moment` the cluster had no changes after `revision`.
package struct ChangeRecorderHeartbeat: Equatable, Sendable {
    package var revision: Int64
    package var moment: BackupTimestamp

    package init(revision: Int64, moment: BackupTimestamp) {
        self.revision = revision
        self.moment = moment
    }

    package var text: String {
        JSONValue.object([.init("revision", .number(revision)), .init("moment", .string("\(moment)"))]).text() + "\n"
    }

    /// Nil if the file is not a valid heartbeat.
    package init?(_ bytes: [UInt8]) {
        // The reason does not matter, because the heartbeat is rewritten within a minute.
        guard let json = try? JSONValue(parsing: bytes), let revision = json["revision"]?.int64,
            let moment = json["moment"]?.string.flatMap(BackupTimestamp.parse)
        else { return nil }
        self.init(revision: revision, moment: moment)
    }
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

    package enum Refusal: Error, Equatable, Sendable, CustomStringConvertible {
        case noBackup
        /// The oldest good backup is newer than the wanted point.
        case tooOld(oldest: BackupName)
        /// The changes end, or have a gap, before the wanted point.
        case missing(after: Int64, RestorePoint)

        package var description: String {
            switch self {
            case .noBackup: "there is no usable backup; see: covey backup ls"
            case .tooOld(let oldest):
                "the oldest usable backup was taken at \(oldest.taken), revision \(oldest.revision); nothing before it can be restored"
            case .missing(let revision, .revision(let wanted)):
                "the backup ends at revision \(revision), before revision \(wanted). Choose revision \(revision) or lower"
            case .missing(let revision, _):
                "the backup ends at revision \(revision), before the requested time. Use --revision \(revision)"
            }
        }
    }

    package var base: BackupManifest
    /// The segments in order. They may overlap each other and the base, so each revision must be taken only once.
    package var segments: [ChangeSegmentName]
    package var restorePoint: RestorePoint
    /// The revision after the restore; nil for a point in time, where it is known only after reading the changes.
    package var revision: Int64?
    /// The first revision after a gap in the changes, which cannot be restored; 0 if there is no gap.
    package var firstRevisionAfterGap: Int64 = 0

    /// Unverified backups are used only when `acceptsUnverified` is set, and suspect ones only when asked for by name.
    package init(
        _ restorePoint: RestorePoint, manifests: [BackupManifest], segments: [ChangeSegmentName], known: ChangeRecorderHeartbeat? = nil,
        acceptsUnverified: Bool = false
    ) throws(Refusal) {
        self.restorePoint = restorePoint
        if case .backup(let name) = restorePoint {
            guard let manifest = manifests.first(where: { $0.name == name }) else { throw .noBackup }
            (base, self.segments, revision) = (manifest, [], manifest.facts.revision)
            return
        }
        let usable = manifests.filter { acceptsUnverified ? !$0.state.isSuspect : $0.state.isVerified }.sorted { $0.name < $1.name }
        guard let oldest = usable.first else { throw .noBackup }
        let before = usable.filter { manifest in
            switch restorePoint {
            case .revision(let revision): manifest.facts.revision <= revision
            // Times in names are rounded down to a second.
            case .moment(let moment): manifest.name.taken.seconds < moment.seconds
            case .newest, .backup: true
            }
        }
        guard let base = before.last else { throw .tooOld(oldest: oldest.name) }
        self.base = base
        let (chain, end) = Self.chain(from: base.facts.revision, segments.filter { $0.timeline == base.name.timeline }.sorted())
        firstRevisionAfterGap = segments.filter { $0.timeline == base.name.timeline && $0.first > end + 1 }.map(\.first).min() ?? 0
        switch restorePoint {
        case .newest, .backup: (self.segments, revision) = (chain, end)
        case .revision(let wanted):
            guard wanted <= end else { throw .missing(after: end, restorePoint) }
            (self.segments, revision) = (chain.filter { $0.first <= wanted }, wanted)
        case .moment(let moment):
            // The target must be known to be complete up to the requested time. A lack of changes could mean an idle cluster or missing
            // segments, so require a segment, heartbeat or backup with a timestamp at or after that time.
            let words =
                (chain.last.map { [$0.complete] } ?? []) + (known.map { $0.revision <= end ? [$0.moment] : [] } ?? [])
                + usable.filter { $0.facts.revision <= end }.map(\.name.taken)
            guard words.contains(where: { $0 >= moment }) else { throw .missing(after: end, restorePoint) }
            // The revision at that time is unknown until the segments are read.
            (self.segments, revision) = (chain, nil)
        }
    }

    /// Returns the contiguous run of segments that follows `revision`, and the last revision that it covers.
    private static func chain(from revision: Int64, _ segments: [ChangeSegmentName]) -> ([ChangeSegmentName], Int64) {
        var found: [ChangeSegmentName] = []
        var end = revision
        for segment in segments where segment.last > end {
            guard segment.first <= end + 1 else { break }
            found.append(segment)
            end = segment.last
        }
        return (found, end)
    }
}
