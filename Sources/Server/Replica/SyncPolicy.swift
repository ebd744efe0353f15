// Decides which thread syncs the WAL. While the disk is fast, the main thread does, which saves two thread switches. But it also serves
// connections, so slow syncs move the work to the WAL thread, where they delay only the requests that need the disk. The work moves back
// after many consecutive fast syncs.

struct SyncPolicy {
    /// A sync that takes longer than this counts as slow. After `slowMost` of them, syncing moves to the WAL thread.
    static let slow: UInt64 = 3_000_000
    static let slowMost = 5
    /// A single sync that takes longer than this moves syncing to the WAL thread immediately.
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
