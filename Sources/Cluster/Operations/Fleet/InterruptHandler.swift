// Handles Ctrl-C in the middle of an operation. Agents complete what they have been told to do, and nothing new begins. The
// operation stays open, to be continued or given up. A second signal ends the program at once, which is also safe, because agents
// have recorded what they are doing.

import AgentAPI
import Glibc
import Linux

import struct Synchronization.Atomic

extension Fleet {
    /// Call this between two things that an operation does.
    package func checkInterruption(before what: String) throws(OperationError) {
        if interruption.isRequested { throw OperationError(code: 4, text: "interrupted before: \(what)") }
    }
}

package final class InterruptHandler: Sendable {
    private enum State { static let idle = 0, holding = 1, asked = 2 }
    private let state = Atomic<Int>(State.idle)

    package init() {}

    /// From now until `end`, a signal only asks the operation to stop.
    package func begin() { _ = state.compareExchange(expected: State.idle, desired: State.holding, ordering: .sequentiallyConsistent) }
    package func end() { state.store(State.idle, ordering: .sequentiallyConsistent) }

    package var isRequested: Bool { state.load(ordering: .sequentiallyConsistent) == State.asked }

    /// False when no operation is under way or it was already asked to stop.
    private func requestStop() -> Bool {
        state.compareExchange(expected: State.holding, desired: State.asked, ordering: .sequentiallyConsistent).exchanged
    }

    /// Call this before any thread is created.
    package func watch(_ loop: EventLoop, _ events: ProgressLog) throws(SystemError) -> SignalHandler {
        try SignalHandler(loop, [SIGINT, SIGTERM, SIGHUP]) { [self] number in
            if requestStop() {
                events.log("interrupted: the operation will stop after the current step; press Ctrl-C again to exit immediately")
            } else {
                Self.reraise(of: number)
            }
        }
    }

    /// Ends the process by the signal itself, so that a waiting parent sees it.
    private static func reraise(of number: Int32) {
        signal(number, SIG_DFL)
        var set = sigset_t()
        unsafe sigemptyset(&set)
        unsafe sigaddset(&set, number)
        unsafe pthread_sigmask(SIG_UNBLOCK, &set, nil)
        kill(getpid(), number)
    }
}
