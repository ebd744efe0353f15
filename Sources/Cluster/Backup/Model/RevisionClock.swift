// Estimates when each revision was committed. Changes may reach a target late, for example after an outage, but point-in-time
// recovery needs the time at the cluster, not the time of the upload.
//
// Example: the cluster is at revision 70 from 12:00:01 to 12:00:05, and at 75 at 12:00:06. Revision 73 then gets the timestamp
// 12:00:06.

package struct RevisionClock: Sendable {
    private struct Sample: Sendable {
        var revision: Int64
        /// When the revision was first seen.
        var first: BackupTimestamp
    }

    private var samples: [Sample] = []
    /// Enough for one sample per second for a day, plus finer samples for recent revisions.
    package static let samplesMax = 100_000

    /// The end of the last interruption of the samples. The revisions from during it have timestamps that are too late.
    package private(set) var continuousSince = BackupTimestamp(seconds: 0)
    private var lastSampled = BackupTimestamp(seconds: 0)
    /// Samples are due every second.
    private static let interruptionSeconds: Int64 = 5

    package init() {}

    /// The highest revision that two members have reached. One that reports too much would give all later changes an early timestamp.
    package static func confirmed(_ revisions: [Int64]) -> Int64? { revisions.sorted().dropLast().last }

    package mutating func record(_ revision: Int64, at moment: BackupTimestamp) {
        // The second case is a clock that was set back.
        if moment.seconds - lastSampled.seconds > Self.interruptionSeconds || moment < continuousSince { continuousSince = moment }
        lastSampled = moment
        // A lower revision comes from a lagging member.
        if let mark = samples.last, revision <= mark.revision { return }
        if samples.count == Self.samplesMax { thinOut() }
        samples.append(Sample(revision: revision, first: moment))
    }

    /// Thins the samples to one per second, which keeps timestamps correct to the second.
    private mutating func thinOut() {
        var kept: [Sample] = []
        for mark in samples {
            if let last = kept.last, last.first.nanoseconds / 1_000_000_000 == mark.first.nanoseconds / 1_000_000_000 { kept.removeLast() }
            kept.append(mark)
        }
        if kept.count > Self.samplesMax * 7 / 8 { kept.removeFirst(Self.samplesMax / 2) }
        samples = kept
    }

    /// The first time at which this revision or a later one was observed; `now` if none has been.
    package func moment(of revision: Int64, now: BackupTimestamp) -> BackupTimestamp {
        let index = count(before: revision)
        return index < samples.count ? min(samples[index].first, now) : now
    }

    /// The last revision for which `moment(of:)` gives the same time.
    package func through(_ revision: Int64) -> Int64 {
        let index = count(before: revision)
        return index < samples.count ? samples[index].revision : .max
    }

    /// The number of samples with a lower revision.
    private func count(before revision: Int64) -> Int {
        var (low, high) = (0, samples.count)
        while low < high {
            let middle = (low + high) / 2
            if samples[middle].revision < revision { low = middle + 1 } else { high = middle }
        }
        return low
    }
}
