// Maps the cluster's revisions to timestamps, for the change recorders of all targets.

import BackupModel
import Linux

package final class ClusterRevisionClock: Sendable {
    private let clock = Mutex(RevisionClock())
    private let trust = Mutex(ClockTrust())

    package init() {}

    static var now: BackupTimestamp { BackupTimestamp(nanoseconds: Int64(Clock.wall())) }

    var continuousSince: BackupTimestamp { clock.withLock { $0.continuousSince } }

    /// While this is false, nothing may be given a timestamp.
    var isTrusted: Bool { trust.withLock { $0.isTrusted(wall: Clock.wall(), monotonic: Clock.monotonic()) } }

    func accept(_ verdict: ClockVerdict?) { trust.withLock { $0.verdict = verdict } }

    func record(_ revision: Int64) { if isTrusted { clock.withLock { $0.record(revision, at: Self.now) } } }

    /// Returns a time at which `revision` is known to have existed, and the last revision that maps to the same time.
    func moment(of revision: Int64) -> (moment: BackupTimestamp, through: Int64) {
        let now = Self.now
        return clock.withLock { ($0.moment(of: revision, now: now), $0.through(revision)) }
    }
}
