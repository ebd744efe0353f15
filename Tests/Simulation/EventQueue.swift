// The clock of a simulation: a heap of future events. Events at the same time keep the order in which they were scheduled, so that
// a seed always gives the same run.

typealias Microseconds = Int

struct EventQueue {
    /// The time in the high half, and the event's position in `events` in the low half.
    private var heap: [Int] = []
    private var events: [(() -> Void)?] = []
    private(set) var now: Microseconds = 0

    mutating func schedule(at time: Microseconds, _ event: @escaping () -> Void) {
        heap.append(max(time, now) << 32 | events.count)
        events.append(event)
        var child = heap.count - 1
        while child > 0, heap[child] < heap[(child - 1) / 2] {
            heap.swapAt(child, (child - 1) / 2)
            child = (child - 1) / 2
        }
    }

    /// Nil when nothing is left.
    mutating func next() -> (() -> Void)? {
        guard !heap.isEmpty else { return nil }
        heap.swapAt(0, heap.count - 1)
        let first = heap.removeLast()
        var parent = 0
        while 2 * parent + 1 < heap.count {
            var child = 2 * parent + 1
            if child + 1 < heap.count, heap[child + 1] < heap[child] { child += 1 }
            guard heap[child] < heap[parent] else { break }
            heap.swapAt(parent, child)
            parent = child
        }
        now = first >> 32
        return events[first & 0xffff_ffff].take()
    }
}
