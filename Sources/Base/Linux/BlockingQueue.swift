// A queue that passes work to one dedicated consumer thread. The consumer takes all pending work at once, and is signalled only if it is
// asleep.

import CLinux
import Glibc
import Primitives

// Sendable: every access to the fields happens with the mutex held.
@safe package final class BlockingQueue<Element: Sendable>: @unchecked Sendable {
    private let mutex: UnsafeMutablePointer<pthread_mutex_t>
    private let arrived: UnsafeMutablePointer<pthread_cond_t>
    private let drained: UnsafeMutablePointer<pthread_cond_t>
    private var waiting: [Element] = []
    private var taken = 0
    private var consumerIsWaiting = false
    private var closed = false

    package init() {
        unsafe mutex = .allocate(capacity: 1)
        unsafe arrived = .allocate(capacity: 1)
        unsafe drained = .allocate(capacity: 1)
        unsafe pthread_mutex_init(mutex, nil)
        // Timed waits use the monotonic clock, which is not affected by changes to the system time.
        unsafe withUnsafeTemporaryAllocation(of: pthread_condattr_t.self, capacity: 1) { attributes in
            guard let attributes = attributes.baseAddress else { return }
            unsafe pthread_condattr_init(attributes)
            unsafe pthread_condattr_setclock(attributes, CLOCK_MONOTONIC)
            unsafe pthread_cond_init(arrived, attributes)
            unsafe pthread_cond_init(drained, attributes)
            unsafe pthread_condattr_destroy(attributes)
        }
    }

    deinit {
        unsafe pthread_cond_destroy(drained)
        unsafe pthread_cond_destroy(arrived)
        unsafe pthread_mutex_destroy(mutex)
        unsafe drained.deallocate()
        unsafe arrived.deallocate()
        unsafe mutex.deallocate()
    }

    package func push(_ element: consuming Element) {
        lock()
        invariant(waiting.count < threadQueueMax, "a producer does not limit what it queues")
        waiting.append(element)
        let wake = consumerIsWaiting
        unlock()
        if wake { unsafe pthread_cond_signal(arrived) }
    }

    /// Returns all pending elements, and blocks while there are none. Returns nil when the queue is closed and empty. The call also marks
    /// the previously returned elements as processed.
    package func takeAll() -> [Element]? {
        lock()
        defer { unlock() }
        finishTaken()
        while waiting.isEmpty, !closed {
            consumerIsWaiting = true
            unsafe pthread_cond_wait(arrived, mutex)
        }
        consumerIsWaiting = false
        return takeLocked()
    }

    /// Like `takeAll()`, but returns an empty array if nothing arrives within the timeout.
    package func takeAll(atMost nanoseconds: UInt64) -> [Element]? {
        var time = BlockingQueue.time(after: nanoseconds)
        lock()
        defer { unlock() }
        finishTaken()
        while waiting.isEmpty, !closed {
            consumerIsWaiting = true
            if unsafe pthread_cond_timedwait(arrived, mutex, &time) == ETIMEDOUT { break }
        }
        consumerIsWaiting = false
        return takeLocked() ?? (closed ? nil : [])
    }

    private static func time(after nanoseconds: UInt64) -> timespec {
        let end = Clock.monotonic() + nanoseconds
        return timespec(tv_sec: Int(end / 1_000_000_000), tv_nsec: Int(end % 1_000_000_000))
    }

    /// Returns all pending elements without blocking.
    package func takePending() -> [Element] {
        lock()
        defer { unlock() }
        finishTaken()
        return takeLocked() ?? []
    }

    package var isEmpty: Bool {
        lock()
        defer { unlock() }
        return waiting.isEmpty
    }

    /// Blocks until everything pushed so far was taken and processed.
    package func waitUntilDone() {
        lock()
        while !waiting.isEmpty || taken > 0 { unsafe pthread_cond_wait(drained, mutex) }
        unlock()
    }

    /// Like `waitUntilDone()`, with a timeout.
    package func waitUntilDone(atMost nanoseconds: UInt64) {
        var time = BlockingQueue.time(after: nanoseconds)
        lock()
        defer { unlock() }
        while !waiting.isEmpty || taken > 0 {
            if unsafe pthread_cond_timedwait(drained, mutex, &time) == ETIMEDOUT { return }
        }
    }

    /// Closes the queue. The consumer receives the remaining elements and then nil.
    package func close() {
        lock()
        closed = true
        unlock()
        unsafe pthread_cond_broadcast(arrived)
    }

    private func takeLocked() -> [Element]? {
        guard !waiting.isEmpty else { return nil }
        let all = waiting
        waiting = []
        taken = all.count
        return all
    }

    private func finishTaken() {
        taken = 0
        if waiting.isEmpty { unsafe pthread_cond_broadcast(drained) }
    }

    private func lock() { unsafe pthread_mutex_lock(mutex) }
    private func unlock() { unsafe pthread_mutex_unlock(mutex) }
}
