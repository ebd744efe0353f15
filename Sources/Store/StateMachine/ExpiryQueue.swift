// A priority queue for deadlines that are usually extended before they expire: those of leases, tokens and lease checkpoints.
//
// It is a lazy binary heap of (time, slot, generation). A renewal changes only the deadline in the lease or token itself. When the old
// deadline is popped, the caller sees the new one and pushes the entry again. A renewal therefore costs no heap operation, and each item
// has only one entry. An entry whose generation differs from its slot's belongs to a removed item, and is dropped.

import Primitives

/// Monotonic time in nanoseconds. Only differences mean anything.
package typealias Nanoseconds = Int64

extension Nanoseconds {
    package static let second: Nanoseconds = 1_000_000_000
    package static let millisecond: Nanoseconds = 1_000_000

    /// A deadline that never expires.
    package static let distantFuture = Nanoseconds.max

    /// Adds seconds to this time, up to `distantFuture`.
    package func adding(seconds: Int64) -> Nanoseconds {
        let (product, tooLong) = seconds.multipliedReportingOverflow(by: .second)
        if tooLong { return .distantFuture }
        return adding(product)
    }

    package func adding(_ duration: Nanoseconds) -> Nanoseconds {
        let (sum, tooLate) = addingReportingOverflow(duration)
        return tooLate ? .distantFuture : sum
    }
}

/// The monotonic and wall-clock time, read once per loop iteration and passed to the state machine.
package struct ApplyClock: Equatable, Sendable {
    package var now: Nanoseconds
    /// Unix time in seconds, for timestamps that leave the process, such as a JWT's expiry.
    package var unixTime: Int64

    package init(now: Nanoseconds = 0, unixTime: Int64 = 0) {
        self.now = now
        self.unixTime = unixTime
    }
}

struct ExpiryQueue {
    struct Entry {
        var time: Nanoseconds
        var slot: UInt32
        var generation: UInt32
    }

    private var heap = PagedList<Entry>()

    var count: Int { heap.count }

    mutating func removeAll() { heap = PagedList() }

    mutating func push(_ entry: Entry) {
        heap.append(entry)
        var child = heap.count - 1
        while child > 0 {
            let parent = (child - 1) / 2
            guard heap[child].time < heap[parent].time else { break }
            heap.swapAt(child, parent)
            child = parent
        }
    }

    /// Removes and returns the earliest entry if it is due.
    mutating func popDue(_ now: Nanoseconds) -> Entry? {
        guard let first = heap.first, first.time <= now, let last = heap.popLast() else { return nil }
        if !heap.isEmpty {
            heap[0] = last
            sink(0)
        }
        return first
    }

    private mutating func sink(_ start: Int) {
        var parent = start
        while true {
            var child = 2 * parent + 1
            guard child < heap.count else { return }
            if child + 1 < heap.count && heap[child + 1].time < heap[child].time { child += 1 }
            guard heap[child].time < heap[parent].time else { return }
            heap.swapAt(child, parent)
            parent = child
        }
    }
}
