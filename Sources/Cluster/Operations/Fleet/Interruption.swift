// Handles Ctrl-C in the middle of an operation. Agents complete what they have been told to do, and nothing new begins. The
// operation stays open, to be continued or given up. A second signal ends the program at once, which is also safe, because agents
// have recorded what they are doing.

import AgentAPI
import Glibc
import Linux

import struct Synchronization.Atomic

extension Fleet {
    /// Call this between two things that an operation does.
    package func goOn(before what: String) throws(FleetFailure) {
        if interruption.isAsked { throw FleetFailure(code: 4, text: "interrupted before: \(what)") }
    }
}

package final class Interruption: Sendable {
    private enum State { static let idle = 0, holding = 1, asked = 2 }
    private let state = Atomic<Int>(State.idle)

    package init() {}

    /// From now until `end`, a signal only asks the operation to stop.
    package func begin() { _ = state.compareExchange(expected: State.idle, desired: State.holding, ordering: .sequentiallyConsistent) }
    package func end() { state.store(State.idle, ordering: .sequentiallyConsistent) }

    package var isAsked: Bool { state.load(ordering: .sequentiallyConsistent) == State.asked }

    /// False when no operation is under way or it was already asked to stop.
    private func ask() -> Bool {
        state.compareExchange(expected: State.holding, desired: State.asked, ordering: .sequentiallyConsistent).exchanged
    }

    /// Call this before any thread is created.
    package func watch(_ loop: EventLoop, _ events: EventLines) throws(SystemError) -> SignalWatch {
        try SignalWatch(loop, [SIGINT, SIGTERM, SIGHUP]) { [self] number in
            if ask() {
                events.tell("interrupted: the operation will stop after the current step; press Ctrl-C again to exit immediately")
            } else {
                Self.die(of: number)
            }
        }
    }

    /// Ends the process by the signal itself, so that a waiting parent sees it.
    private static func die(of number: Int32) {
        signal(number, SIG_DFL)
        var set = sigset_t()
        unsafe sigemptyset(&set)
        unsafe sigaddset(&set, number)
        unsafe pthread_sigmask(SIG_UNBLOCK, &set, nil)
        kill(getpid(), number)
    }
}
