// The backups of one cluster in all its targets. It chooses the timeline and the target, and falls back on another copy of the same data.

import Advice
import BackupModel
import Crypto
import Linux

package final class BackupCatalog {
    package struct Source {
        package var name: String
        package var archive: BackupArchive
        package var listing: BackupListing

        package init(name: String, _ archive: BackupArchive, _ listing: BackupListing) {
            (self.name, self.archive, self.listing) = (name, archive, listing)
        }
    }

    package struct Candidate {
        package var source: Source
        package var chain: RestoreChain
    }

    package var sources: [Source] = []
    /// Why other targets cannot be listed.
    package var failures: [String] = []
    /// The timeline of the last record that this machine has seen.
    package var knownTimeline: BackupTimeline?

    package init() {}

    package var activity: TimelineActivity { TimelineActivity(sources.map(\.listing)) }

    /// Includes backups that are not authenticated, so that an older timeline is never taken for the newest one without notice.
    package var history: TimelineHistory {
        TimelineHistory(sources.flatMap(\.listing.manifests), unauthenticated: sources.flatMap(\.listing.rejected).map(\.manifest))
    }

    /// The highest revision that signed data proves. The names of change files could be forged.
    package var highestRevision: Int64 {
        (sources.flatMap(\.listing.manifests).map(\.facts.revision) + sources.flatMap(\.listing.orphans.values).map(\.revision)).max() ?? 0
    }

    /// A timeline that is newer than all backups, and that no target can restore.
    private var lostTimeline: BackupTimeline? {
        let entries = TimelineHistory(sources.flatMap(\.listing.manifests)).entries
        return sources.flatMap(\.listing.orphans).first { timeline, point in
            entries.allSatisfy { $0.timeline != timeline && $0.lastBackup < point.moment }
        }?.key
    }

    /// Finds a timeline by the beginning of its ID.
    package func timeline(_ text: String) throws(ArchiveError) -> BackupTimeline {
        let found = history.entries.map(\.timeline).filter { ClusterIDText.text($0.id).hasPrefix(text) }
        guard found.count == 1 else {
            throw .failed("\(found.isEmpty ? "no" : "more than one") timeline is \(text); see: \(Remedy.show(.backups))")
        }
        return found[0]
    }

    /// Finds a full backup by user input: `latest`, a revision, or the beginning of its name.
    package func find(_ text: String, in timeline: BackupTimeline? = nil) throws(ArchiveError) -> BackupName {
        if text == "latest", let newest = try candidates(.newest, in: timeline).map(\.chain.base).max() { return newest.name }
        let all = sources.flatMap(\.listing.allManifests).sorted().map(\.name).filter { timeline == nil || $0.timeline == timeline }
        let exact = all.filter { $0.description == text || "\($0.revision)" == text }
        let found = exact.isEmpty ? all.filter { $0.short.hasPrefix(text) } : exact
        guard let last = found.last else { throw .failed("there is no backup \(text); see: \(Remedy.show(.backups))") }
        guard found.allSatisfy({ $0.timeline == last.timeline && $0.revision == last.revision }) else {
            let names = Set(found).sorted().map(\.short)
            throw .failed("\(text) matches several backups: " + names.joined(separator: ", ") + "; use a longer prefix")
        }
        return last
    }

    /// The ways to reach a point, the most promising first. There is at least one.
    package func candidates(
        _ point: RestoreChain.RestorePoint, in chosen: BackupTimeline? = nil, acceptsUnverified: Bool = false
    ) throws(ArchiveError) -> [Candidate] {
        if chosen == nil, point == .newest, let lost = lostTimeline {
            throw .failed(
                "the newest timeline, \(lost.short), has no authenticated full backup. If the cluster runs: \(Remedy.backUpNow)\n"
                    + "To use an earlier timeline, and lose this one's writes, add --timeline ID; see: \(Remedy.show(.backups))")
        }
        guard let timeline = chosen ?? history.timeline(at: point) else {
            throw .failed(failures.isEmpty ? "there are no backups; see: \(Remedy.show(.backups))" : failures.joined(separator: "\n"))
        }
        if chosen == nil { try checkIsUnambiguous(timeline, point) }
        var found = sources.flatMap { source in
            source.listing.chains(to: point, in: timeline, acceptsUnverified: acceptsUnverified).map {
                Candidate(source: source, chain: $0)
            }
        }
        guard !found.isEmpty else { throw whyNoBase(timeline, point) }
        if point == .newest {
            // A target or an older backup that has less must not stand in for a damaged one.
            let revision = found.map(\.chain.promised.revision).max() ?? 0
            for index in found.indices { found[index].chain.promised.revision = revision }
            return found.sorted { ($0.chain.reach, $0.chain.base) > ($1.chain.reach, $1.chain.base) }
        }
        return found.sorted { $0.chain.base > $1.chain.base }
    }

    private func checkIsUnambiguous(_ timeline: BackupTimeline, _ point: RestoreChain.RestorePoint) throws(ArchiveError) {
        var other: BackupTimeline?
        switch point {
        case .backup: return
        case .newest: other = activity.alternative(to: timeline, at: nil)
        case .moment(let moment): other = activity.alternative(to: timeline, at: moment)
        // A successor's revisions begin far above the original's.
        case .revision: break
        }
        // Without signatures, a cluster cannot be distinguished from any other with a copy of its inventory.
        if other == nil, sources.contains(where: \.archive.trust.acceptsUnsigned) { other = history.timeline(concurrentWith: timeline) }
        if other == nil, point == .newest { other = unlistedTimeline(after: timeline) }
        guard let other else { return }
        let known = [other, timeline].first { $0 == knownTimeline }.map { "\n--timeline \($0.short) is the one that this machine manages." }
        throw .failed(
            "timelines \(other.short) and \(timeline.short) ran at the same time, so one belongs to a copy of the cluster. "
                + "Choose one with --timeline ID; see: \(Remedy.show(.backups))\(known ?? "")")
    }

    /// A cluster that was declared dead and has returned does not list the hosts of its successor.
    private func unlistedTimeline(after timeline: BackupTimeline) -> BackupTimeline? {
        let unlisted = sources.flatMap(\.listing.rejected).filter(\.isFromUnlistedHost).map(\.manifest.name.timeline)
        return history.entries.map(\.timeline).drop { $0 != timeline }.dropFirst().last(where: unlisted.contains)
    }

    private func whyNoBase(_ timeline: BackupTimeline, _ point: RestoreChain.RestorePoint) -> ArchiveError {
        let id = ClusterIDText.text(timeline.id)
        let rejected = sources.flatMap(\.listing.rejected).filter { backup in
            switch point {
            case .backup(let name): backup.manifest.name == name
            case .revision(let revision): backup.manifest.name.timeline == timeline && backup.manifest.facts.revision <= revision
            case .moment(let moment): backup.manifest.name.timeline == timeline && backup.manifest.taken <= moment
            case .newest: backup.manifest.name.timeline == timeline
            }
        }
        if let last = rejected.last {
            let own = TimelineHistory(sources.flatMap(\.listing.manifests)).timeline(at: point).flatMap { $0 == timeline ? nil : $0 }
            return .failed(
                "backup \(last.manifest.name.short) of timeline \(id) is not authenticated: \(last.reason). It may be forged, belong to "
                    + "a cluster with a copy of the inventory, or predate a compromise of the agent CA or a full operator's departure.\n"
                    + "If this machine's CAs are outdated, import the newest recovery kit: \(Remedy.importRecoveryKit())\n"
                    + (own.map { "To use the authenticated timeline instead, add: --timeline \($0.short)\n" } ?? "")
                    + "Only if you know that \(timeline.short) is this cluster's timeline, and trust the target, add: --accept-unsigned")
        }
        guard let oldest = sources.flatMap({ $0.listing.bases(of: timeline) }).min() else {
            let all = sources.flatMap(\.listing.manifests).filter { $0.name.timeline == timeline }
            if all.allSatisfy(\.state.isSuspect), let last = all.max()?.name {
                return .failed(
                    "timeline \(id) has only suspect backups, which a restore never uses. The subcommand `backup get` writes one to a "
                        + "snapshot file if you give its name: \(last.short)")
            }
            return .failed("timeline \(id) has no verified backup. Add --accept-unverified or --timeline ID; see: \(Remedy.show(.backups))")
        }
        return .failed(
            "timeline \(id) can be restored from \(oldest.taken), revision \(oldest.facts.revision), and not before; see: "
                + "\(Remedy.show(.backups))"
        )
    }

    /// Returns the result for the first candidate that works. If none does, throws the error of the one that got furthest.
    package func firstIntact<Value>(
        of candidates: [Candidate], log: (String) -> Void, _ body: (Candidate) throws(ArchiveError) -> Value
    ) throws(ArchiveError) -> (candidate: Candidate, value: Value) {
        var errors: [ArchiveError] = []
        for candidate in candidates {
            do throws(ArchiveError) {
                let result = try candidate.source.archive.replanning(candidate.chain) { chain throws(ArchiveError) in
                    // A new chain must deliver what the planned one would have.
                    var current = Candidate(source: candidate.source, chain: chain)
                    current.chain.promised.advance(to: candidate.chain.promised)
                    current.chain.requiredIndex = candidate.chain.requiredIndex
                    return (candidate: current, value: try body(current))
                }
                for (failed, error) in zip(candidates, errors) { log("\(failed.source.name) was not used: \(error.cause)") }
                return result
            } catch {
                switch error {
                case .disk, .cancelled: throw error
                default: errors.append(error)
                }
            }
        }
        let furthest = errors.compactMap { error in error.reach.map { (error: error, reach: $0) } }.max { $0.reach < $1.reach }
        throw furthest?.error ?? errors.first ?? .failed("there are no backups")
    }
}
