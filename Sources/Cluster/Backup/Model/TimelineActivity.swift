// Finds authenticated timelines that ran at the same time. That happens when a cluster returns after it was declared dead and restored
// elsewhere: both then have the same UID, CAs and targets (ADR 50).

package struct TimelineActivity: Sendable {
    private struct Span {
        var timeline: BackupTimeline
        var firstBackup: BackupTimestamp
        var lastUpload: BackupTimestamp

        func isActive(at moment: BackupTimestamp) -> Bool { lastUpload.seconds >= moment.seconds - TimelineActivity.silenceSeconds }
    }

    /// A cluster that has uploaded nothing for this long counts as switched off.
    private static let silenceSeconds: Int64 = 300

    /// In the order in which the timelines began.
    private let spans: [Span]

    package init(_ listings: [BackupListing]) {
        let ends = listings.map(\.ends)
        spans = TimelineHistory(listings.flatMap(\.manifests)).entries.map { entry in
            let end = ends.compactMap { $0[entry.timeline] }.max()
            return Span(timeline: entry.timeline, firstBackup: entry.firstBackup, lastUpload: end?.moment ?? entry.lastBackup)
        }
    }

    /// The earlier timelines that went on after this one's first backup, and the later ones after whose first backup this one went on.
    package func rivals(of timeline: BackupTimeline) -> [BackupTimeline] {
        (earlierRivals(timeline) + laterRivals(timeline)).map(\.timeline)
    }

    /// A rival that may have the wanted data instead of this timeline. Nil for `moment` stands for the newest data.
    package func alternative(to timeline: BackupTimeline, at moment: BackupTimestamp?) -> BackupTimeline? {
        guard let end = spans.first(where: { $0.timeline == timeline })?.lastUpload else { return nil }
        return earlierRivals(timeline).last { $0.isActive(at: min(moment ?? end, end)) }?.timeline
    }

    /// A rival that the cluster on this timeline has to report. A later one counts even if it is silent, because it seems to be the newest.
    package func conflict(with timeline: BackupTimeline, now: BackupTimestamp) -> BackupTimeline? {
        let running = earlierRivals(timeline).filter { $0.isActive(at: now) && !BackupHealth.isOfWrongClock($0.lastUpload, now: now) }
        return (running + laterRivals(timeline)).last?.timeline
    }

    private func earlierRivals(_ timeline: BackupTimeline) -> [Span] {
        guard let index = spans.firstIndex(where: { $0.timeline == timeline }) else { return [] }
        return spans[..<index].filter { $0.lastUpload > spans[index].firstBackup }
    }

    private func laterRivals(_ timeline: BackupTimeline) -> [Span] {
        guard let index = spans.firstIndex(where: { $0.timeline == timeline }) else { return [] }
        return spans[(index + 1)...].filter { spans[index].lastUpload > $0.firstBackup }
    }
}
