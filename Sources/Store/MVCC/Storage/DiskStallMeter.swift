// Resumable work counts the keys that it visits, and suspends when its budget is spent. A record read from disk takes a thousand times
// longer than its count suggests, so the work also suspends as soon as the thread has been blocked on the disk.

package final class DiskStallMeter {
    /// The accumulated read cost that triggers a check: two point lookups, or eight sequential reads.
    private static var uncheckedReadsMax: Int { 64 }

    /// Returns whether this thread has been blocked on the disk since the previous call. The default always returns false.
    package var check: () -> Bool = { false }
    private var uncheckedReads = 0

    /// Counts a point lookup in the store.
    func noteLookup() { uncheckedReads &+= 32 }

    /// Counts a sequential read. It is cheap, because the kernel reads ahead and most neighboring records share a page.
    func noteNextRecord() { uncheckedReads &+= 8 }

    /// Whether the thread has been blocked on the disk. Costs one comparison unless several records were read since the last check.
    @inline(__always)
    func hasWaitedForDisk() -> Bool { uncheckedReads >= Self.uncheckedReadsMax && checkNow() }

    /// Checks for a stall, however few reads were counted.
    func checkNow() -> Bool {
        uncheckedReads = 0
        return check()
    }
}

/// The number of keys that one step of resumable work may still visit. A budget of `.max` is never spent, not even by a disk stall.
package struct KeyBudget {
    package private(set) var left: Int

    package init(_ keys: Int) { left = keys }

    package var isSpent: Bool { left <= 0 }
    package var isLimited: Bool { left != .max }

    @inline(__always)
    package mutating func spend(_ keys: Int, _ stalls: DiskStallMeter) {
        if isLimited { left = stalls.hasWaitedForDisk() ? 0 : max(0, left - keys) }
    }
}
