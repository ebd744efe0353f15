// Detects that a thread was blocked by page faults while reading mapped memory. A read takes a microsecond if the page is mapped, about ten
// on a minor fault, and up to a thousand if the page comes from disk.

import CLinux

package struct DiskStallDetector {
    /// The shortest interval that is checked for a stall. Skipping shorter ones avoids most `getrusage` calls.
    private static let nanosecondsMin: UInt64 = 150_000
    /// This many minor faults count as a stall.
    private static let minorFaultsMin = 8

    private var lastCheck: (at: UInt64, turn: UInt64) = (0, 0)
    private var faults = covey_page_faults()

    package init() {}

    /// Whether the calling thread has stalled since the previous call. Any work causes some minor faults, so they count only if the
    /// previous call was in the same event-loop iteration.
    package mutating func hasStalled(turn: UInt64) -> Bool {
        let (before, known) = (lastCheck, faults)
        lastCheck = (Clock.monotonic(), turn)
        guard lastCheck.at &- before.at > Self.nanosecondsMin else { return false }
        faults = covey_page_faults()
        return faults.major != known.major || turn == before.turn && faults.minor - known.minor >= Self.minorFaultsMin
    }
}
