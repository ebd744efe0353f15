// A cooperative yield point for long work on the event-loop thread. The work counts each item that it processes. Every 256 items, a
// callback lets the thread do urgent work, above all send Raft heartbeats.
//
//     for key in keys {
//         delete(key)
//         breather.step()
//     }
//
// Each item costs one subtraction. `pause` runs in the middle of the work, so it must not access the data that the work is changing.
//
// Resumable work counts its items in the same way. But a record that is read from disk costs a thousand times its counted weight, so such
// work also calls `hasWaitedForDisk` for each item, and suspends as soon as that returns true.

@usableFromInline
package final class Breather {
    /// The number of items between two callbacks. Processing them takes some tens of microseconds.
    @usableFromInline static let itemsMost = 256

    /// The callback for urgent work. It does nothing by default, for tools and tests.
    package var pause: () -> Void = {}
    @usableFromInline var left = Breather.itemsMost

    /// Returns whether this thread has been blocked on the disk since the previous call. The default always returns false.
    package var lookAtDisk: () -> Bool = { false }
    /// The cost of the store reads since the last disk check, in items.
    @usableFromInline var unseenReads = 0
    /// The read cost that triggers a disk check: two point lookups, or eight sequential reads.
    @usableFromInline static var unseenReadsMost: Int { 64 }

    package init() {}

    @inlinable @inline(__always)
    package func step() {
        left -= 1
        if left <= 0 { rest() }
    }

    /// Counts an item that costs as much as `items` ordinary ones.
    @inlinable @inline(__always)
    package func step(by items: Int) {
        left -= items
        if left <= 0 { rest() }
    }

    /// Counts a point lookup in the store. This does not yield, but brings the next yield closer.
    @inlinable @inline(__always)
    package func noteLookUp() {
        left &-= 32
        unseenReads &+= 32
    }

    /// Counts a sequential read. It is cheap, because the kernel reads ahead and most neighboring records share a page.
    @inlinable @inline(__always)
    package func noteNextRecord() { unseenReads &+= 8 }

    /// Whether the thread has been blocked on the disk. Costs one comparison unless several records were read since the last check.
    @inlinable @inline(__always)
    package func hasWaitedForDisk() -> Bool { unseenReads >= Breather.unseenReadsMost && look() }

    /// Checks for a disk stall now, however few reads were counted.
    @usableFromInline
    package func look() -> Bool {
        unseenReads = 0
        return lookAtDisk()
    }

    @usableFromInline
    func rest() {
        left = Breather.itemsMost
        pause()
    }
}
