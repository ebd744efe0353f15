// Decides which thread syncs a sole voter's WAL. While the disk is fast, the main thread does, which saves two thread switches. But it also
// serves connections, so slow syncs move the work to the WAL thread, where they delay only the requests that need the disk. The work moves
// back after many consecutive fast syncs.

struct WALSyncPolicy {
    /// A sync that takes longer than this counts as slow. After `slowCountMax` of them, syncing moves to the WAL thread.
    static let slow: UInt64 = 3_000_000
    static let slowCountMax = 5
    /// A single sync that takes longer than this moves syncing to the WAL thread immediately.
    static let verySlow: UInt64 = 20_000_000
    static let fastCountToReset = 20

    private(set) var inBackground = false
    private var slowCount = 0
    private var fastCount = 0

    /// Records the duration of a sync in nanoseconds, on either thread.
    mutating func note(_ took: UInt64) {
        guard took > Self.slow else {
            fastCount += 1
            if fastCount >= Self.fastCountToReset {
                slowCount = 0
                inBackground = false
            }
            return
        }
        fastCount = 0
        slowCount += 1
        if slowCount >= Self.slowCountMax || took > Self.verySlow { inBackground = true }
    }
}
