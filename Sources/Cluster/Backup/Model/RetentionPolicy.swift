// The retention policy for the backups of one cluster, on all its timelines. All pruning goes through it.
//
// The newest backup of each recent hour, day and month is kept. These are never deleted, whatever their age: the newest verified backup,
// pinned ones, and those that a moment in the point-in-time recovery window needs.

import Primitives

package struct RetentionPolicy: Equatable, Sendable {
    /// For how many hours, days and months (in UTC) one backup is kept. Periods without a backup do not count.
    package var hourly: Int
    package var daily: Int
    package var monthly: Int
    /// The point-in-time recovery window.
    package var pointInTimeSeconds: Int64
    /// The most that a period without any upload counts towards the window.
    package var pauseSecondsMax: Int64 = 25 * 3600

    package init(hourly: Int, daily: Int, monthly: Int, pointInTimeSeconds: Int64) {
        self.hourly = hourly
        self.daily = daily
        self.monthly = monthly
        self.pointInTimeSeconds = pointInTimeSeconds
    }

    /// In any respect.
    package func isShorter(than other: RetentionPolicy) -> Bool {
        hourly < other.hourly || daily < other.daily || monthly < other.monthly || pointInTimeSeconds < other.pointInTimeSeconds
    }

    package struct Verdict: Equatable, Sendable {
        package var backups: [BackupName] = []
        package var changeFiles: [ChangeFileName] = []
        /// The timelines that have left the point-in-time recovery window, and still have a heartbeat.
        package var heartbeats: [BackupTimeline] = []
        /// The files that are kept whatever their age, because nothing proves that they are this cluster's.
        package var unauthenticated: [String] = []
        /// Why pruning is suspended; nil if it is not.
        package var refusal: String?

        package init(backups: [BackupName] = [], changeFiles: [ChangeFileName] = [], refusal: String? = nil) {
            (self.backups, self.changeFiles, self.refusal) = (backups, changeFiles, refusal)
        }
    }

    /// The time by which to prune: `now`, less the long pauses in the window. A clock that jumps ahead looks like such a pause, and must
    /// not expire the whole window at once.
    package func pruningTime(_ listing: BackupListing, now: BackupTimestamp) -> BackupTimestamp {
        let uploads = Set(listing.manifests.map(\.taken.seconds) + listing.changeFiles.map(\.complete.seconds))
        var later = now.seconds
        var paused: Int64 = 0
        for upload in uploads.sorted(by: >) where upload < later {
            // The rest of the window is no longer than a pause counts.
            if now.seconds - later - paused + pauseSecondsMax >= pointInTimeSeconds { break }
            paused += max(0, later - upload - pauseSecondsMax)
            later = upload
        }
        return BackupTimestamp(nanoseconds: now.nanoseconds - paused * 1_000_000_000)
    }

    /// What has expired in these timelines, oldest first. Backups that are not authenticated neither expire nor displace others.
    package func removable(_ listing: BackupListing, in timelines: Set<BackupTimeline>, now: BackupTimestamp) -> Verdict {
        let manifests = listing.manifests.filter { timelines.contains($0.name.timeline) }.sorted()
        let history = TimelineHistory(manifests).entries.map(\.timeline)
        let ascending = history.flatMap { timeline in manifests.filter { $0.name.timeline == timeline } }
        guard let newest = ascending.lastIndex(where: \.state.isVerified) else {
            return Verdict(refusal: ascending.isEmpty ? nil : "no backup has been verified yet, so all are kept")
        }
        // A suspect backup indicates a problem with the cluster's data or the target. Keep all earlier backups until a new one is verified.
        if let suspect = ascending[newest...].last(where: \.state.isSuspect) {
            return Verdict(refusal: "\(suspect.name.short) is suspect and no later backup is verified, so all are kept")
        }
        // The verification of backups that are newer than the last verified one may be pending.
        var kept = listing.pinned.union(ascending[newest...].map(\.name))
        let good = ascending.filter { !$0.state.isSuspect }
        for (count, form) in [(hourly, 13), (daily, 10), (monthly, 7)] { keep(count, of: good, by: form, in: &kept) }
        let windowStart = BackupTimestamp(nanoseconds: now.nanoseconds - pointInTimeSeconds * 1_000_000_000)
        var verdict = Verdict()
        for timeline in history {
            let (runs, verified) = (listing.runs(of: timeline), good.filter { $0.name.timeline == timeline && $0.state.isVerified })
            let times = runs.map(\.end.moment) + verified.map(\.taken) + [listing.heartbeats[timeline]?.complete].compactMap { $0 }
            guard timeline == history.last || times.contains(where: { $0 >= windowStart }) else {
                if listing.heartbeats[timeline] != nil { verdict.heartbeats.append(timeline) }
                verdict.changeFiles += runs.flatMap(\.files)
                continue
            }
            // A backup with too early a time must not expire those before it, nor one with a future time keep those after it.
            let expired = verified.prefix { $0.taken <= windowStart || BackupHealth.isOfWrongClock($0.taken, now: now) }
            let window = verified[(expired.lastIndex { $0.taken <= windowStart } ?? 0)...]
            guard let base = window.first else { continue }
            kept.formUnion(bases(among: window, runs))
            // Without changes, only this one can undo the restore that has ended the timeline.
            if runs.isEmpty, let last = window.last { kept.insert(last.name) }
            verdict.changeFiles += runs.filter { $0.precedes(base) && $0.id != listing.heartbeats[timeline]?.run }.flatMap(\.files)
        }
        verdict.backups = ascending.map(\.name).filter { !kept.contains($0) }
        return verdict
    }

    /// The first backup, and each later one that has something that the changes do not: what a gap hides, users, roles, CA keys,
    /// or the keys to which the later changes are encrypted.
    private func bases(among window: ArraySlice<BackupManifest>, _ runs: [ChangeRun]) -> [BackupName] {
        var (bases, reach, previous) = ([BackupName](), Int64(0), BackupManifest?.none)
        var baseRevision: Int64 = 0
        for backup in window {
            defer { previous = backup }
            if let previous {
                let isSameAccess =
                    (previous.facts.usesAuth, previous.facts.authRevision) == (backup.facts.usesAuth, backup.facts.authRevision)
                let isCovered =
                    reach >= backup.facts.revision && (isSameAccess || previous.streamsAccessControl && backup.streamsAccessControl)
                let addsKeys = backup.hasCAKeys && !previous.hasCAKeys || Set(backup.recipients) != Set(previous.recipients)
                // A restore to a time stops at the first change with a later timestamp.
                let followsWrongClock = runs.contains { run in
                    (baseRevision..<backup.facts.revision).contains(run.end.revision) && run.end.moment.seconds > backup.taken.seconds + 5
                }
                if isCovered && !addsKeys && !followsWrongClock || runs.isEmpty { continue }
            }
            baseRevision = backup.facts.revision
            bases.append(backup.name)
            reach = RestoreChain(.newest, base: backup, runs: runs).reach.revision
        }
        return bases
    }

    /// Keeps the newest backup of each of the last `count` periods, preferring verified ones. Two backups are in the same period (hour, day
    /// or month) if the first `form` characters of their timestamps match.
    private func keep(_ count: Int, of manifests: [BackupManifest], by form: Int, in kept: inout Set<BackupName>) {
        var chosen: [Substring: BackupManifest] = [:]
        for manifest in manifests {
            let period = manifest.name.taken.description.prefix(form)
            if let other = chosen[period], other.state.isVerified && !manifest.state.isVerified { continue }
            chosen[period] = manifest
        }
        for period in chosen.keys.sorted().suffix(count) { if let manifest = chosen[period] { kept.insert(manifest.name) } }
    }
}
