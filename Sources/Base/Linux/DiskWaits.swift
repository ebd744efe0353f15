// Tells a thread that it has had to wait while it read mapped memory. Nothing else shows that. The same read takes a microsecond when the
// page is there, some ten when the system has to map it first, and up to a thousand when it comes from the disk.

import CLinux

package struct DiskWaits {
    /// Nothing worth knowing has happened in less time. So a busy thread mostly looks at the clock, and not at the system's counts.
    private static let nanosecondsMin: UInt64 = 150_000
    /// So many pages that had to be mapped count as a wait.
    private static let mappedMin = 8

    private var asked: (at: UInt64, turn: UInt64) = (0, 0)
    private var faults = covey_page_faults()

    package init() {}

    /// Whether the calling thread has waited since it last asked. `turn`: any work maps some pages, so those of earlier turns say nothing.
    package mutating func hasNew(turn: UInt64) -> Bool {
        let (before, known) = (asked, faults)
        asked = (Clock.monotonic(), turn)
        guard asked.at &- before.at > Self.nanosecondsMin else { return false }
        faults = covey_page_faults()
        return faults.major != known.major || turn == before.turn && faults.minor - known.minor >= Self.mappedMin
    }
}
