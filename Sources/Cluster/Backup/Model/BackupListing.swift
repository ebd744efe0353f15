// What one target has of one cluster, by timeline.

import Primitives

package struct BackupListing: Sendable {
    /// A backup that is not used, because its signature is missing or cannot be verified.
    package struct Rejected: Sendable {
        package var manifest: BackupManifest
        package var reason: String
        /// The signature is intact, and belongs to a host that is evicted, excluded or unlisted.
        package var isFromDistrustedHost: Bool
        /// That host has a certificate of the cluster's CA, and may belong to a successor of which the record does not know.
        package var isFromUnlistedHost: Bool

        package init(_ manifest: BackupManifest, reason: String, isFromDistrustedHost: Bool = false, isFromUnlistedHost: Bool = false) {
            self.isFromUnlistedHost = isFromUnlistedHost
            self.manifest = manifest
            self.reason = reason
            self.isFromDistrustedHost = isFromDistrustedHost
        }
    }

    package var manifests: [BackupManifest] = []
    package var rejected: [Rejected] = []
    package var changeFiles: [ChangeFileName] = []
    package var heartbeats: [BackupTimeline: ChangeSegmentHeader] = [:]
    package var pinned: Set<BackupName> = []
    /// Backups without a manifest, which are being taken now or were interrupted.
    package var incomplete: [BackupName] = []
    /// Why manifests cannot be read.
    package var unreadable: [String] = []
    /// Timelines that have signed changes but no authenticated backup, with the last point that they are proven to have reached.
    package var orphans: [BackupTimeline: RecoveryPoint] = [:]
    /// The size of each file, by its name.
    package var sizes: [String: Int64] = [:]
    /// The UIDs of other clusters with the same name, whose backups were left out.
    package var otherClusters: Set<String> = []

    package init() {}

    package func isRolledBack(_ timeline: BackupTimeline) -> Bool { sizes[timeline.rollbackMarkerPath] != nil }

    package var allManifests: [BackupManifest] { manifests + rejected.map(\.manifest) }

    /// Up to when the newest changes or heartbeat of an authenticated timeline reach.
    package var lastUpload: BackupTimestamp? {
        let timelines = Set(manifests.map(\.name.timeline))
        return (heartbeats.values.map(\.complete) + changeFiles.filter { timelines.contains($0.timeline) }.map(\.complete)).max()
    }

    /// The last point of each timeline that has an authenticated backup. Its time is not the highest one if a clock has been ahead.
    package var ends: [BackupTimeline: RecoveryPoint] {
        var ends = Dictionary(manifests.map { ($0.name.timeline, $0.point) }, uniquingKeysWith: max)
        for (timeline, point) in changeFiles.map({ ($0.timeline, $0.end) }) + heartbeats.map({ ($0.key, $0.value.end) }) {
            ends[timeline] = ends[timeline].map { max($0, point) }
        }
        return ends
    }

    /// Whether a host has uploaded something since the earlier listing.
    package func hasAdvanced(since earlier: BackupListing) -> Bool {
        let before = earlier.ends
        return heartbeats.contains { earlier.heartbeats[$0.key] != $0.value }
            || ends.contains { timeline, end in before[timeline].map { $0 < end } ?? true }
    }

    /// The damage that shows without reading any backup.
    package var damage: [String] {
        // A snapshot without a manifest shows that the timeline has had other backups than those of an evicted host.
        let explained = Set(rejected.filter(isGivenUp).map(\.manifest.name.timeline)).subtracting(incomplete.map(\.timeline))
        let lost = Set(orphans.keys).subtracting(explained).sorted()
        return unreadable + lost.map { "timeline \($0.short) has signed changes, but its full backups are missing or damaged" }
    }

    /// An eviction gives up what the host has signed. Once a verified backup follows that, nothing is left to repair.
    package func isGivenUp(_ backup: Rejected) -> Bool {
        let timeline = backup.manifest.name.timeline
        guard backup.isFromDistrustedHost else { return false }
        return hasEnded(timeline, at: backup.manifest.taken) || bases(of: timeline).contains { $0 > backup.manifest }
    }

    /// Whether a verified backup follows the run.
    package func hasBackup(after run: ChangeRun) -> Bool {
        hasEnded(run.timeline, at: run.end.moment) || bases(of: run.timeline).contains(where: run.precedes)
    }

    /// Whether the newest verified backup is of another timeline, and later than this moment.
    private func hasEnded(_ timeline: BackupTimeline, at moment: BackupTimestamp) -> Bool {
        guard let newest = verified.max(by: { $0.taken < $1.taken }) else { return false }
        return newest.name.timeline != timeline && newest.taken > moment
    }

    private var verified: [BackupManifest] { manifests.filter(\.state.isVerified) }

    /// Leaves out the timelines of other clusters. Those of release 0.1 name no cluster, and stay.
    package mutating func keep(uid: String) {
        let named = allManifests.filter { !$0.uid.isEmpty }
        let foreign = Set(named.map(\.name.timeline)).subtracting(named.filter { $0.uid == uid }.map(\.name.timeline))
        otherClusters = Set(named.filter { foreign.contains($0.name.timeline) }.map(\.uid))
        leaveOut(foreign)
    }

    /// What the cluster that is on this timeline may prune. If that is unknown, all timelines that have a rival are left out.
    package func withoutRivals(of timeline: BackupTimeline?) -> BackupListing {
        let possible = timeline.map { [$0] } ?? manifests.map(\.name.timeline)
        var listing = self
        listing.leaveOut(Set(possible.flatMap(TimelineActivity([self]).rivals)))
        return listing
    }

    private mutating func leaveOut(_ foreign: Set<BackupTimeline>) {
        manifests.removeAll { foreign.contains($0.name.timeline) }
        rejected.removeAll { foreign.contains($0.manifest.name.timeline) }
        changeFiles.removeAll { foreign.contains($0.timeline) }
        incomplete.removeAll { foreign.contains($0.timeline) }
    }

    /// The listed files of a full backup, the manifest first.
    package func files(of backup: BackupName) -> [String] {
        let contents = [true, false].flatMap { [backup.snapshot(isEncrypted: $0), backup.operatorBundle(isEncrypted: $0)] }
        return ([backup.manifest] + contents).filter { sizes[$0] != nil }
    }

    /// Whether a backup of an earlier listing is gone as pruning removes it: with its manifest, and after a later one was verified.
    package func hasPruned(_ backup: BackupManifest) -> Bool {
        guard sizes[backup.name.manifest] == nil else { return false }
        return verified.contains { $0.name.timeline == backup.name.timeline ? $0 > backup : $0.taken > backup.taken }
    }

    /// Whether a file of an earlier listing is gone as pruning removes it: with the rest of its run, and after a later backup was verified.
    package func hasPruned(_ file: ChangeFileName) -> Bool {
        if changeFiles.contains(where: { $0.run == file.run && $0.sequence.upperBound >= file.sequence.upperBound }) { return false }
        return verified.contains { backup in
            backup.name.timeline == file.timeline ? backup.facts.revision >= file.last : backup.taken > file.complete
        }
    }

    package func runs(of timeline: BackupTimeline) -> [ChangeRun] { ChangeRun.all(changeFiles.filter { $0.timeline == timeline }) }

    /// The backups of a timeline that a restore may start from, the oldest first.
    package func bases(of timeline: BackupTimeline, acceptsUnverified: Bool = false) -> [BackupManifest] {
        manifests.filter { $0.name.timeline == timeline && (acceptsUnverified ? !$0.state.isSuspect : $0.state.isVerified) }
            .sorted()
    }

    /// The ways to reach the point: from the last backup before it, and from the one before that, in case the last is damaged.
    package func chains(to point: RestoreChain.RestorePoint, in timeline: BackupTimeline, acceptsUnverified: Bool = false) -> [RestoreChain]
    {
        var bases = bases(of: timeline, acceptsUnverified: acceptsUnverified)
        switch point {
        case .backup(let name): bases = manifests.filter { $0.name == name }
        case .revision(let revision): bases.removeAll { $0.facts.revision > revision }
        case .moment(let moment): bases.removeAll { $0.taken > moment }
        case .newest: break
        }
        let runs = runs(of: timeline)
        return bases.suffix(2).reversed().map { RestoreChain(point, base: $0, runs: runs, heartbeat: heartbeats[timeline]) }
    }

    /// The periods of a timeline in which every moment can be restored, according to the names of the files.
    package func periods(of timeline: BackupTimeline) -> [(from: RecoveryPoint, to: RecoveryPoint)] {
        let runs = runs(of: timeline)
        var periods: [(from: RecoveryPoint, to: RecoveryPoint)] = []
        for base in bases(of: timeline) {
            let start = base.point
            let reach = RestoreChain(.newest, base: base, runs: runs, heartbeat: heartbeats[timeline]).reach
            if let last = periods.last, last.to.revision >= start.revision, last.to.moment >= base.name.taken {
                periods[periods.count - 1].to.advance(to: reach)
            } else {
                periods.append((start, reach))
            }
        }
        return periods
    }
}

/// The timelines of a cluster, in the order in which they began.
package struct TimelineHistory: Sendable {
    package struct Entry: Sendable {
        package var timeline: BackupTimeline
        /// The start according to the cluster record. It is later than that of the predecessor, but may be in the future.
        package var recordedStart: BackupTimestamp
        /// Never after the first backup.
        package var started: BackupTimestamp
        package var branch: BackupManifest.Branch?
        /// The lowest revision of its backups.
        var firstRevision: Int64
        var firstBackup: BackupTimestamp
        package var lastBackup: BackupTimestamp

        /// Whether the other timeline went on after this one began, which a predecessor does not.
        fileprivate func began(during other: Entry) -> Bool { other.timeline != timeline && other.lastBackup.seconds > started.seconds }
    }

    package let entries: [Entry]
    /// Without the unauthenticated timelines that ran beside this cluster, such as that of a copy of its inventory.
    private let ownEntries: [Entry]

    /// `unauthenticated` manifests only add timelines that are otherwise unknown. They cannot change the others, or their order.
    package init(_ manifests: [BackupManifest], unauthenticated: [BackupManifest] = []) {
        var (remaining, ordered) = (Self.entries(manifests), [Entry]())
        // A parent comes before its children, whatever the clocks said.
        while !remaining.isEmpty {
            let index = remaining.firstIndex { entry in !remaining.contains { $0.timeline.id == entry.branch?.parent } }
            ordered.append(remaining.remove(at: index ?? 0))
        }
        let unknown = Self.entries(unauthenticated).filter { entry in !ordered.contains { $0.timeline == entry.timeline } }
        let foreign = unknown.filter { entry in ordered.contains { $0.started <= entry.started && entry.began(during: $0) } }
        for entry in unknown {
            ordered.insert(entry, at: ordered.lastIndex { $0.started <= entry.started }.map { $0 + 1 } ?? 0)
        }
        entries = ordered
        ownEntries = ordered.filter { entry in !foreign.contains { $0.timeline == entry.timeline } }
    }

    /// An earlier timeline that ran beside this one, and is not its parent. The two belong to different clusters.
    package func timeline(concurrentWith timeline: BackupTimeline) -> BackupTimeline? {
        guard let index = entries.firstIndex(where: { $0.timeline == timeline }), entries[index].branch == nil else { return nil }
        return entries[..<index].last(where: entries[index].began)?.timeline
    }

    private static func entries(_ manifests: [BackupManifest]) -> [Entry] {
        Dictionary(grouping: manifests, by: \.name.timeline).map { timeline, backups in
            let oldest = backups.min() ?? backups[0]
            let start = oldest.timelineStarted ?? oldest.taken
            return Entry(
                timeline: timeline, recordedStart: start, started: min(start, oldest.taken), branch: oldest.branch,
                firstRevision: oldest.facts.revision, firstBackup: oldest.taken, lastBackup: (backups.max() ?? oldest).taken)
        }.sorted { ($0.recordedStart, $0.firstRevision) < ($1.recordedStart, $1.firstRevision) }
    }

    /// The timeline that the cluster was on at that point. For a point before all backups, the first one.
    package func timeline(at point: RestoreChain.RestorePoint) -> BackupTimeline? {
        switch point {
        case .backup(let name): name.timeline
        case .newest: ownEntries.last?.timeline
        case .revision(let revision): (ownEntries.last { $0.firstRevision <= revision } ?? ownEntries.first)?.timeline
        case .moment(let moment): (ownEntries.last { $0.started <= moment } ?? ownEntries.first)?.timeline
        }
    }

    /// Each timeline with its depth in the tree, below its parent.
    package var tree: [(entry: Entry, depth: Int)] {
        var rows: [(entry: Entry, depth: Int)] = []
        for entry in entries {
            guard let parent = rows.firstIndex(where: { $0.entry.timeline.id == entry.branch?.parent }) else {
                rows.append((entry, 0))
                continue
            }
            let depth = rows[parent].depth
            rows.insert((entry, depth + 1), at: rows[(parent + 1)...].firstIndex { $0.depth <= depth } ?? rows.count)
        }
        return rows
    }
}
