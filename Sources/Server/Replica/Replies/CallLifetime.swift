// Ends a call early, on any transport: when its client leaves, its deadline passes, or the server gives it up.

import GRPC
import Linux
import Primitives
import Transport

package final class CallLifetime: CallCancellationObserver {
    private enum Stage {
        case open
        case finished
        case cancelled(GRPCStatus)
    }

    private let loop: EventLoop
    private var stage = Stage.open
    private var observers: [(GRPCStatus) -> Void] = []
    private var deadline: (time: UInt64, timer: TimerID)?

    /// `timeout`: nil if the call has none, or if its transport reports it as a cancellation.
    package init(_ loop: EventLoop, timeout: UInt64? = nil) {
        self.loop = loop
        guard let timeout else { return }
        deadline = (loop.now + timeout, loop.schedule(after: timeout) { [self] in cancel(EtcdError.contextDeadlineExceeded) })
    }

    package var isOpen: Bool { if case .open = stage { true } else { false } }

    /// Calls `body` when the call is cancelled, or now if it already is. It is released when the call ends.
    package func whenCancelled(_ body: @escaping (GRPCStatus) -> Void) {
        switch stage {
        case .open: observers.append(body)
        case .cancelled(let status): body(status)
        case .finished: break
        }
    }

    /// Cancels the call if its deadline has passed, without waiting for the timer.
    package func checkDeadline() {
        if let deadline, loop.readClock() > deadline.time { cancel(EtcdError.contextDeadlineExceeded) }
    }

    /// Records that the call has its response. Returns false if it had ended before.
    @discardableResult
    package func finish() -> Bool { end(.finished) != nil }

    package func cancel(_ status: GRPCStatus) { for observer in end(.cancelled(status)) ?? [] { observer(status) } }

    package func cancelled(_ call: ServerCall) { cancel(EtcdError.contextCanceled) }

    /// Returns the observers; nil if the call had ended before.
    private func end(_ last: Stage) -> [(GRPCStatus) -> Void]? {
        guard isOpen else { return nil }
        stage = last
        if let timer = deadline.take()?.timer { loop.cancel(timer) }
        return exchange(&observers, with: [])
    }
}
