import Linux

/// Deadlines are rarely reached, so all calls of a loop share one timer, for the earliest.
final class DeadlineTimer {
    /// Fails the calls whose deadline has passed, and returns the next deadline; `UInt64.max` if there is none.
    var expire: (_ now: UInt64) -> UInt64 = { _ in .max }
    private let loop: EventLoop
    private var earliest = UInt64.max
    private var timer: TimerID?

    init(_ loop: EventLoop) { self.loop = loop }

    func add(_ deadline: UInt64) {
        guard deadline < earliest else { return }
        cancel()
        earliest = deadline
        timer = loop.schedule(after: deadline - min(deadline, Clock.monotonic())) { [self] in
            (earliest, timer) = (.max, nil)
            add(expire(Clock.monotonic()))
        }
    }

    func cancel() {
        if let timer { loop.cancel(timer) }
        (earliest, timer) = (.max, nil)
    }
}
