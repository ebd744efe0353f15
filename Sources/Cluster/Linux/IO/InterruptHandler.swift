// Handles Ctrl-C during an operation. Agents complete their current steps, and no new step begins. The operation stays open, to be resumed
// or aborted. A second signal exits at once, which is also safe, because every step can be repeated.

import Glibc
import Linux

import struct Synchronization.Atomic

package final class InterruptHandler: Sendable {
    private enum State { static let idle = 0, deferring = 1, stopRequested = 2 }
    private let state = Atomic<Int>(State.idle)

    package init() {}

    /// From now until `end`, a signal only asks the operation to stop.
    package func begin() { _ = state.compareExchange(expected: State.idle, desired: State.deferring, ordering: .sequentiallyConsistent) }
    package func end() { state.store(State.idle, ordering: .sequentiallyConsistent) }

    package var isRequested: Bool { state.load(ordering: .sequentiallyConsistent) == State.stopRequested }

    /// False when no operation is under way or it was already asked to stop.
    private func requestStop() -> Bool {
        state.compareExchange(expected: State.deferring, desired: State.stopRequested, ordering: .sequentiallyConsistent).exchanged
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
