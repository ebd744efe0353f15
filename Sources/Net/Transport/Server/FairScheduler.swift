// Divides a loop's time fairly between connections, regardless of the number and cost of their calls. A connection that has used up its
// time slice waits here with its remaining requests. Waiting connections get one slice each, round robin, between other events.

import Linux
import Primitives

final class FairScheduler {
    /// The time slice in nanoseconds, enough for a few hundred small calls.
    static let timeSlice: UInt64 = 500_000
    /// The number of calls between two reads of the clock.
    static let callsPerClockRead = 8
    /// The total time for all waiting connections in one loop iteration.
    static let iterationMax: UInt64 = 2_000_000

    private let loop: EventLoop
    private let serve: (_ connection: Int32) -> Bool
    private var waiting = Deque<Int32>()
    private var timer: TimerID?

    /// `serve` gives a connection one time slice, and returns whether it needs another.
    init(_ loop: EventLoop, _ serve: @escaping (_ connection: Int32) -> Bool) {
        self.loop = loop
        self.serve = serve
    }

    /// Queues a connection for a time slice, in the next loop iteration at the earliest.
    func add(_ connection: Int32) {
        waiting.append(connection)
        schedule()
    }

    private func schedule() {
        guard timer == nil, !waiting.isEmpty else { return }
        timer = loop.schedule(after: 0) { [self] in
            let end = Clock.monotonic() + Self.iterationMax
            for _ in 0..<waiting.count {
                let connection = waiting.removeFirst()
                if serve(connection) { waiting.append(connection) }
                if Clock.monotonic() > end { break }
            }
            timer = nil
            schedule()
        }
    }
}
