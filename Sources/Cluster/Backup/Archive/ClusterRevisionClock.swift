// Maps the cluster's revisions to timestamps, for the change recorders of all targets.

import BackupModel
import Linux

package final class ClusterRevisionClock: Sendable {
    private let clock = Mutex(RevisionClock())
    private let origin = ClusterRevisionClock.currentOrigin
    private let wasWrong = Mutex(false)

    package init() {}

    static var now: BackupTimestamp { BackupTimestamp(nanoseconds: Int64(Clock.wall())) }

    /// It changes only when the clock is set.
    private static var currentOrigin: Int64 { Int64(Clock.wall()) - Int64(Clock.monotonic()) }

    /// The host's clock has been wrong, so no timestamp from this object may be uploaded any more.
    var isSpoiled: Bool {
        if abs(Self.currentOrigin - origin) > ClockComparison.tolerance { spoil() }
        return wasWrong.withLock { $0 }
    }

    func spoil() { wasWrong.withLock { $0 = true } }

    var continuousSince: BackupTimestamp { clock.withLock { $0.continuousSince } }

    func record(_ revision: Int64) { clock.withLock { $0.record(revision, at: Self.now) } }

    /// Returns a time at which `revision` is known to have existed, and the last revision that maps to the same time.
    func moment(of revision: Int64) -> (moment: BackupTimestamp, through: Int64) {
        let now = Self.now
        return clock.withLock { ($0.moment(of: revision, now: now), $0.through(revision)) }
    }
}
