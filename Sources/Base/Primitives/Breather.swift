// Lets long work pause for urgent work on the same thread. The work reports each item; after some hundred items, the owner of the
// thread may do what cannot wait, above all send heartbeats to other members.
//
//     for key in keys {
//         delete(key)
//         breather.step()
//     }
//
// Each item costs one subtraction. `pause` runs in the middle of the work, so it must not touch the data that the work is changing.
//
// Work that can stop and go on later counts its items in the same way. But a record that has to come from the disk costs a thousand times
// what is counted for it, so such work also asks `hasWaitedForDisk` at each item, and stops at the first yes.

@usableFromInline
package final class Breather {
    /// This takes some tens of microseconds, whatever the items are.
    @usableFromInline static let itemsMost = 256

    /// Does nothing by default, for tools and tests.
    package var pause: () -> Void = {}
    @usableFromInline var left = Breather.itemsMost

    /// Answers whether this thread has waited for the disk since the last call. Never, by default.
    package var lookAtDisk: () -> Bool = { false }
    /// The cost of what was read from the store since then, in items.
    @usableFromInline var unseenReads = 0
    /// Two records that are looked up, or eight in a row.
    @usableFromInline static var unseenReadsMost: Int { 64 }

    package init() {}

    @inlinable @inline(__always)
    package func step() {
        left -= 1
        if left <= 0 { rest() }
    }

    /// For an item that costs as much as several.
    @inlinable @inline(__always)
    package func step(by items: Int) {
        left -= items
        if left <= 0 { rest() }
    }

    /// A record was looked up in the store. There is no pause here, but the next one comes sooner.
    @inlinable @inline(__always)
    package func noteLookUp() {
        left &-= 32
        unseenReads &+= 32
    }

    /// A record was read that follows the one before. The system reads ahead, and most are on the same page.
    @inlinable @inline(__always)
    package func noteNextRecord() { unseenReads &+= 8 }

    /// Costs one comparison unless several records were read since it was last asked.
    @inlinable @inline(__always)
    package func hasWaitedForDisk() -> Bool { unseenReads >= Breather.unseenReadsMost && look() }

    /// The same without regard to what was noted.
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
