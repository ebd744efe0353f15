// Runs long work on the replica's thread in time slices, so that requests and heartbeats never wait for it. All such work is a state
// machine with a step function. A step is short, and never runs the scheduler again.
//
//     iteration  [ requests ][ Raft, apply ][ compaction ][ watch history ][ flush ][ clients' work ]
//
// Clients' work is served round-robin by connection: a client with ten thousand reads gets no more time than any other.

import Linux
import Primitives

package final class WorkScheduler: ReplicaPart {
    /// A bare closure would gain two thunks on every trip through a generic queue, until a long job overflows the stack.
    private struct Job { let step: () -> Bool }

    /// The time for all clients' work in one iteration.
    package static let clientSlice: UInt64 = 500_000

    package var times = LoopIterationTimes()
    /// Called after each step of a client's work, to send its output while that is in the CPU cache.
    package var flush: () -> Void = {}
    /// The number of chunks that workers are reading for clients.
    package var backgroundReads = 0
    package private(set) var hasClientWork = false

    private var requestsTook: UInt64 = 0
    private var isInSlice = false
    private var runnable: [Int32: Deque<Job>] = [:]
    private var connections = Deque<Int32>()
    private var slowIterations = SlowIterationLogLimiter()

    func requestsEnded(at now: UInt64) {
        invariant(now >= loop.now, "the monotonic clock went backwards")
        requestsTook = now - loop.now
        times.note("requests", requestsTook)
    }

    /// Runs the replica's own work for one slice, or until `step` returns false. The slice is twice as long as this iteration's requests
    /// took; otherwise an overloaded member would accept ever more work and finish ever less. Returns the time used.
    @discardableResult
    func run(_ name: StaticString, atLeast minimum: UInt64, _ step: () -> Bool) -> UInt64 {
        runSlice(name, max(minimum, 2 * min(requestsTook, 5_000_000)), step)
    }

    private func runSlice(_ name: StaticString, _ duration: UInt64, _ step: () -> Bool) -> UInt64 {
        invariant(!isInSlice, "\(name) was started from a step of other work")
        isInSlice = true
        let began = loop.readClock()
        var (hasMore, took) = (true, UInt64(0))
        while hasMore, took < duration { (hasMore, took) = (step(), loop.readClock() - began) }
        isInSlice = false
        if hasMore { loop.iterateAgain() }
        times.note("\(name)", took)
        return took
    }

    /// Runs `step` for a client until it returns false. The caller bounds what it queues. Internal calls have connection -1.
    package func resume(connection: Int32, _ step: @escaping () -> Bool) {
        loop.assertOwner()
        if runnable[connection] == nil { connections.append(connection) }
        runnable[connection, default: Deque()].append(Job(step: step))
        if !hasClientWork { scheduleClientSlice() }
    }

    private func scheduleClientSlice() {
        hasClientWork = true
        loop.afterIteration { [self] in
            _ = runSlice("sending large responses", Self.clientSlice, runClientStep)
            state.kv.releaseView()
            invariant(connections.count == runnable.count, "each connection with work is queued once")
            if connections.isEmpty { hasClientWork = false } else { scheduleClientSlice() }
        }
    }

    private func runClientStep() -> Bool {
        let connection = connections.removeFirst()
        guard let job = runnable[connection]?.removeFirst() else { unreachable("a queued connection has runnable work") }
        if job.step() { runnable[connection]?.append(job) }
        if runnable[connection]?.isEmpty == true { runnable[connection] = nil } else { connections.append(connection) }
        flush()
        return !connections.isEmpty
    }

    /// Records the duration of an iteration, and logs a long one with its causes.
    func iterationEnded(_ took: UInt64) {
        // The first iteration opens the data, and no client waits for it.
        let isFirst = times.sum == 0
        let parts = times.end(took)
        guard !isFirst, let suppressed = slowIterations.note(took, now: loop.now) else { return }
        let what = parts.map { "\($0.what) \(RequestLogFormat.duration($0.took))" }.joined(separator: ", ")
        let fields = [
            ("took", RequestLogFormat.duration(took)), ("expected-duration", RequestLogFormat.duration(SlowIterationLogLimiter.threshold)),
            ("what", what.isEmpty ? "many small tasks, or waiting for the CPU" : what), ("suppressed", "\(suppressed)"),
        ]
        emit(.log(took > SlowIterationLogLimiter.warningThreshold ? .warn : .debug, "event loop was blocked", fields))
    }
}
