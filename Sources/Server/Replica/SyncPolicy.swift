// Decides which thread syncs the log. While the disk is fast the main thread does it, which saves two thread switches. That
// thread also serves connections, so one slow sync is enough to move the work to the log's thread, where a slow disk delays only
// those who wait for it. The work moves back only after many fast syncs in a row.

struct SyncPolicy {
    /// Longer than a good disk takes. A single slow sync may be chance; several in a short time mean a slow disk.
    static let slow: UInt64 = 3_000_000
    static let slowMost = 5
    /// A single sync this slow is enough: it exceeds what calls that do not need the disk should wait.
    static let outstanding: UInt64 = 20_000_000
    static let quickInARow = 20

    private(set) var inBackground = false
    private var slowOnes = 0
    private var quickOnes = 0

    /// Records the duration of a sync in nanoseconds, on either thread.
    mutating func note(_ took: UInt64) {
        guard took > Self.slow else {
            quickOnes += 1
            if quickOnes >= Self.quickInARow {
                slowOnes = 0
                inBackground = false
            }
            return
        }
        quickOnes = 0
        slowOnes += 1
        if slowOnes >= Self.slowMost || took > Self.outstanding { inBackground = true }
    }
}
