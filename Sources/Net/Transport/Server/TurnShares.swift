// Shares a loop's time between connections, however many calls each has sent and whatever they cost. A connection that has had its
// share waits here with the rest of its requests. Those that wait get one share each, in turn, and between them the loop serves others.

import Linux
import Primitives

final class TurnShares {
    /// In nanoseconds. Some hundred small calls fit into it.
    static let share: UInt64 = 500_000
    /// The clock is read after so many calls.
    static let callsUntimed = 8
    /// What all that wait get in one turn.
    static let turnMax: UInt64 = 2_000_000

    private let loop: EventLoop
    private let serve: (_ connection: Int32) -> Bool
    private var waiting = Deque<Int32>()
    private var timer: TimerID?

    /// `serve` gives a connection one share, and returns whether it wants another.
    init(_ loop: EventLoop, _ serve: @escaping (_ connection: Int32) -> Bool) {
        self.loop = loop
        self.serve = serve
    }

    /// It gets its share in the next turn at the earliest.
    func add(_ connection: Int32) {
        waiting.append(connection)
        schedule()
    }

    private func schedule() {
        guard timer == nil, !waiting.isEmpty else { return }
        timer = loop.schedule(after: 0) { [self] in
            let end = Clock.monotonic() + Self.turnMax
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

extension GRPCServer {
    func noteShareTaken(by peer: PeerIdentity, _ route: Int32, _ nanoseconds: UInt64) {
        if route >= 0 { observeShareTaken?(peer, router.handlers[Int(route)].path, nanoseconds) }
    }
}
