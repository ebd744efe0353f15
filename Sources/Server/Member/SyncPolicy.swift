// Decides which thread syncs the log. While the disk is fast the member's own thread does it, which saves two thread switches. That
// thread also serves connections, so one slow sync is enough to move the work to the log's thread, where a slow disk delays only
// those who wait for it. The work moves back only after many fast syncs in a row. What is known of the disk gets old, too: after a
// pause it may be busy with the store, or with somebody else's files, so the first sync is the log's thread's.

struct SyncPolicy {
    /// Longer than a good disk takes. A single slow sync may be chance; several in a short time mean a slow disk.
    static let slow: UInt64 = 3_000_000
    static let slowMost = 5
    /// Longer than clients should wait for calls that do not need the disk.
    static let outstanding: UInt64 = 20_000_000
    static let quickInARow = 20
    /// For a client that writes less often than this, the two thread switches are less than a hundredth of its time.
    static let pause: UInt64 = 20_000_000

    private(set) var inBackground = false
    private var slowOnes = 0
    private var quickOnes = 0

    /// `idle`: the time since the last sync has ended. `underWay`: for how long the log's thread has been at one, which would have to be
    /// waited for.
    func allowsInline(idle: UInt64, underWay: UInt64?) -> Bool {
        !inBackground && (underWay.map { $0 < Self.slow / 3 } ?? (idle < Self.pause))
    }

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
