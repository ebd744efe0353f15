// A coroutine backed by a thread, so that long work can be suspended at any call depth and keep its stack. The coroutine never runs
// concurrently with its owner: while one runs, the other is blocked.
//
//     owner       ... resume() ~~~~~~~ returns false, does other work, resume() ~~~~~~~ returns true
//     coroutine                ===== yield() ~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~ ===== end
//
// Both may therefore use the same data without locks, provided that the data is consistent at each handover.
//
// The waiting thread spins with `sched_yield` for about one time slice before it sleeps. An idle CPU in a virtual machine took up to 14 ms
// to wake, and each slice needs two handovers.

import Primitives

import struct Synchronization.Atomic

// Sendable because the two threads alternate, and the blocked thread accesses no state.
@safe package final class ThreadCoroutine: @unchecked Sendable {
    private let toWork = SpinningSemaphore()
    private let toOwner = SpinningSemaphore()
    private var body: (() -> Void)?
    /// True while the coroutine runs. Code shared with the owner uses this to detect which of the two is calling.
    package private(set) var isRunning = false

    /// The body starts at the first call of `resume`.
    package init(name: String, _ body: @escaping () -> Void) {
        self.body = body
        let thread = BackgroundThread(name: name) { [self] in
            toWork.wait()
            self.body?()
            self.body = nil
            toOwner.signal()
        }
        thread.detach()
    }

    /// Runs the coroutine until it yields or finishes. Returns true when it has finished, and must not be called again after that.
    package func resume() -> Bool {
        isRunning = true
        toWork.signal()
        toOwner.wait()
        isRunning = false
        return body == nil
    }

    /// Suspends the coroutine until its owner resumes it. Only the coroutine may call this.
    package func yield() {
        invariant(isRunning, "only the coroutine may yield")
        toOwner.signal()
        toWork.wait()
    }
}

private final class SpinningSemaphore: Sendable {
    private static let awakeNanoseconds: UInt64 = 2_000_000

    private let queue = BlockingQueue<Void>()
    /// Lets the waiting thread stop spinning early. `queue` does the actual synchronization.
    private let isSignalled = Atomic(false)

    func signal() {
        isSignalled.store(true, ordering: .relaxed)
        queue.push(())
    }

    func wait() {
        let end = Clock.monotonic() + Self.awakeNanoseconds
        while !isSignalled.load(ordering: .relaxed), Clock.monotonic() < end { BackgroundThread.yieldCPU() }
        _ = queue.takeAll()
        isSignalled.store(false, ordering: .relaxed)
    }
}
