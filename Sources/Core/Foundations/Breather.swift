// Lets long work pause for urgent work on the same thread. The work reports each item; after some hundred items, the owner of the
// thread may do what cannot wait, above all send heartbeats to other members.
//
//     for key in keys {
//         delete(key)
//         breather.step()
//     }
//
// Each item costs one subtraction. `pause` runs in the middle of the work, so it must not touch the data that the work is changing.

@usableFromInline
package final class Breather {
    /// This takes some tens of microseconds, whatever the items are.
    @usableFromInline static let itemsMost = 256

    /// Does nothing by default, for tools and tests.
    package var pause: () -> Void = {}
    @usableFromInline var left = Breather.itemsMost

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

    @usableFromInline
    func rest() {
        left = Breather.itemsMost
        pause()
    }
}
