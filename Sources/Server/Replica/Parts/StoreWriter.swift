// Hands applied changes to the store in batches, which are committed in order.
//
//     applied  ...........................|
//     batches  | 7 (committed) | 8 | 9    |  being filled
//                              ^ storedIndex

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import StateMachine

package final class StoreWriter: ReplicaPart {
    private static let batchBytesMax = 2 << 20

    /// The last entry that is durable in the store.
    package private(set) var storedIndex: LogIndex
    /// Whether the store must not be written, because an entry is partly applied or the store is being replaced.
    package private(set) var isSuspended = false
    /// Bounded by the store's backlog limit, at which applying pauses.
    private(set) var uncommitted: [(batch: UInt64, index: LogIndex)] = []
    private var waiters: [(batch: UInt64, body: () -> Void)] = []
    private let truncator: LogTruncator
    private var lastSubmitted: UInt64 = 0
    private var hasTimer = false

    init(_ context: ReplicaContext, _ truncator: LogTruncator, commits: LoopCallback<DiskCompletion>) {
        (self.truncator, storedIndex) = (truncator, context.state.appliedIndex)
        super.init(context)
        commits.handler = whileRunning { [unowned self] batch, error in
            if let error { halt("\(error)") } else { committed(batch) }
        }
    }

    package func submit(force: Bool) {
        loop.assertOwner()
        guard state.hasBatch, !isSuspended else { return }
        let isDue =
            loop.now &- lastSubmitted >= settings.batchInterval || state.kv.batch.operations.count >= settings.batchLimit
            || state.kv.batch.memoryBytes >= Self.batchBytesMax
        guard truncator.captureIfDue() || force || isDue else { return scheduleSubmit() }
        invariant(!state.kv.isWriting, "the store gets part of an entry")
        invariant(state.appliedIndex >= uncommitted.last?.index ?? storedIndex, "the store goes back to entry \(state.appliedIndex)")
        lastSubmitted = loop.now
        let batch = state.takeBatch()
        invariant(batch.number > uncommitted.last?.batch ?? 0, "batch \(batch.number) is out of order")
        uncommitted.append((batch.number, state.appliedIndex))
        store.submit(batch)
    }

    private func scheduleSubmit() {
        guard !hasTimer else { return }
        hasTimer = true
        after(settings.batchInterval) { [unowned self] in
            hasTimer = false
            submit(force: true)
        }
    }

    /// Submits what was applied so far, and nothing more until `resume`.
    func suspend() {
        invariant(!isSuspended, "the store writer was suspended twice")
        submit(force: true)
        isSuspended = true
    }

    func resume() {
        invariant(isSuspended, "the store writer was not suspended")
        isSuspended = false
    }

    /// Calls `body` once the store has everything that was applied so far.
    package func whenStored(_ body: @escaping () -> Void) throws(GRPCStatus) {
        try checkRoom(waiters)
        afterCommit(body)
    }

    /// Like `whenStored`, for parts that limit their own waiters.
    func afterCommit(_ body: @escaping () -> Void) {
        submit(force: true)
        if let last = uncommitted.last { waiters.append((last.batch, body)) } else { body() }
    }

    private func committed(_ number: UInt64) {
        // The store's thread also references these buffers. The last owner frees them, and that should not be this thread.
        if let memory = state.batchCommitted(number) { store.free(memory) }
        while let first = uncommitted.first, first.batch <= number { storedIndex = uncommitted.removeFirst().index }
        invariant(storedIndex <= state.appliedIndex, "the store has entry \(storedIndex), which was not applied")
        truncator.stored(through: storedIndex)
        let ready = waiters.prefix { $0.batch <= number }
        waiters.removeFirst(ready.count)
        for waiter in ready { waiter.body() }
    }
}

/// The bound of every list in which requests wait for background work.
func checkRoom(_ waiters: some Collection) throws(GRPCStatus) {
    guard waiters.count < 10_000 else { throw EtcdError.tooManyRequests }
}
