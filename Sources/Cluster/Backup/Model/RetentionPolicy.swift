// The retention policy for the backups of one timeline. All pruning goes through it.
//
// The newest backup of each recent hour, day and month is kept. Two are never deleted, whatever their age: the newest verified backup, and
// the base of the point-in-time recovery window.

import Primitives

package struct RetentionPolicy: Equatable, Sendable {
    /// For how many hours, days and months (in UTC) one backup is kept. Periods without a backup do not count.
    package var hourly: Int
    package var daily: Int
    package var monthly: Int
    /// The point-in-time recovery window.
    package var pointInTimeSeconds: Int64

    package init(hourly: Int, daily: Int, monthly: Int, pointInTimeSeconds: Int64) {
        self.hourly = hourly
        self.daily = daily
        self.monthly = monthly
        self.pointInTimeSeconds = pointInTimeSeconds
    }

    package struct Verdict: Equatable, Sendable {
        package var backups: [BackupName] = []
        package var segments: [ChangeSegmentName] = []
        /// Why pruning is suspended; nil if it is not.
        package var refusal: String?
    }

    /// What may be deleted now, oldest first.
    package func removable(_ manifests: [BackupManifest], _ segments: [ChangeSegmentName], now: BackupTimestamp) -> Verdict {
        let ascending = manifests.sorted { $0.name < $1.name }
        guard let newestVerified = ascending.last(where: \.state.isVerified) else {
            return Verdict(refusal: ascending.isEmpty ? nil : "no backup has been verified yet, so all are kept")
        }
        // A suspect backup indicates a problem with the cluster's data or the target. Keep all earlier backups until a new one is verified.
        if let suspect = ascending.last(where: \.state.isSuspect), suspect.name > newestVerified.name {
            return Verdict(refusal: "\(suspect.name.short) is suspect and no later backup is verified, so all are kept")
        }
        let good = ascending.filter { !$0.state.isSuspect }
        var kept: Set<BackupName> = [newestVerified.name]
        // Keep backups that are newer than the last verified one, because their verification may be pending.
        for manifest in ascending where manifest.name > newestVerified.name { kept.insert(manifest.name) }
        for (count, form) in [(hourly, 13), (daily, 10), (monthly, 7)] { keep(count, of: good, by: form, in: &kept) }
        let base = self.base(good, now)
        if let base { kept.insert(base.name) }
        return Verdict(
            backups: ascending.map(\.name).filter { !kept.contains($0) },
            segments: segments.sorted().filter { segment in base.map { segment.last <= $0.facts.revision } ?? false })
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

    /// The base backup for point-in-time recovery: the newest verified one from before the recovery window, or else the oldest verified
    /// one.
    private func base(_ manifests: [BackupManifest], _ now: BackupTimestamp) -> BackupManifest? {
        let begin = BackupTimestamp(nanoseconds: now.nanoseconds - pointInTimeSeconds * 1_000_000_000)
        let verified = manifests.filter(\.state.isVerified)
        return verified.last { $0.name.taken <= begin } ?? verified.first
    }
}
