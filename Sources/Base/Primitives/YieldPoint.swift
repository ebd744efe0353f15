// A cooperative yield point for long work on the event-loop thread. The work counts each item that it processes. Every 256 items, a
// callback lets the thread do urgent work, above all send Raft heartbeats.
//
//     for key in keys {
//         delete(key)
//         yieldPoint.step()
//     }
//
// Each item costs one subtraction. `onYield` runs in the middle of the work, so it must not access the data that the work is changing.
//
// Work that can be suspended counts its items in the same way. A record read from disk takes a thousand times longer than its count
// suggests, so such work also calls `hasWaitedForDisk` for each item, and suspends as soon as that returns true.

@usableFromInline
package final class YieldPoint {
    /// The number of items between two callbacks. Processing them takes some tens of microseconds.
    @usableFromInline static let itemsPerYield = 256

    /// The callback for urgent work. It does nothing by default, for tools and tests.
    package var onYield: () -> Void = {}
    @usableFromInline var left = YieldPoint.itemsPerYield

    /// Returns whether this thread has been blocked on the disk since the previous call. The default always returns false.
    package var diskStallCheck: () -> Bool = { false }
    /// The cost of the store reads since the last check for a disk stall, in the same unit as `step(by:)`.
    @usableFromInline var uncheckedReads = 0
    /// The accumulated read cost that triggers a check for a disk stall: two point lookups, or eight sequential reads.
    @usableFromInline static var uncheckedReadsMax: Int { 64 }

    package init() {}

    @inlinable @inline(__always)
    package func step() {
        left -= 1
        if left <= 0 { yieldNow() }
    }

    /// Counts an item that costs as much as `items` ordinary ones.
    @inlinable @inline(__always)
    package func step(by items: Int) {
        left -= items
        if left <= 0 { yieldNow() }
    }

    /// Counts a point lookup in the store. This does not yield, but brings the next yield closer.
    @inlinable @inline(__always)
    package func noteLookup() {
        left &-= 32
        uncheckedReads &+= 32
    }

    /// Counts a sequential read. It is cheap, because the kernel reads ahead and most neighboring records share a page.
    @inlinable @inline(__always)
    package func noteNextRecord() { uncheckedReads &+= 8 }

    /// Whether the thread has been blocked on the disk. Costs one comparison unless several records were read since the last check.
    @inlinable @inline(__always)
    package func hasWaitedForDisk() -> Bool { uncheckedReads >= YieldPoint.uncheckedReadsMax && checkDiskStall() }

    /// Checks for a disk stall now, however few reads were counted.
    @usableFromInline
    package func checkDiskStall() -> Bool {
        uncheckedReads = 0
        return diskStallCheck()
    }

    @usableFromInline
    func yieldNow() {
        left = YieldPoint.itemsPerYield
        onYield()
    }
}
