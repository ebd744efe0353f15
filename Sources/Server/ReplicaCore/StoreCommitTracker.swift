// Tracks how far the store lags behind the applied entries. Batches are committed in order, and each records the index of its last entry.
// Log entries up to `storedIndex` may be compacted.
//
//     applied  ...........................|
//     batches  | 7 (committed) | 8 | 9    |  being filled
//                              ^ storedIndex

import MVCC
import Primitives
import Raft
import StateMachine

package struct StoreCommitTracker {
    /// The last entry that is durable in the store.
    package private(set) var storedIndex: LogIndex
    private var uncommitted: [(batch: UInt64, index: LogIndex)] = []
    private var waiters: [(batch: UInt64, body: () -> Void)] = []
    private var lastTaken: UInt64 = 0

    init(storedIndex: LogIndex) { self.storedIndex = storedIndex }

    /// The number of batches that the store has not committed yet.
    package var count: Int { uncommitted.count }

    /// Whether the current batch should be submitted now.
    package func isDue(_ state: StateMachine, now: UInt64, interval: UInt64, operationsMax: Int) -> Bool {
        now &- lastTaken >= interval || state.kv.batch.operations.count >= operationsMax
    }

    /// Returns the next batch, which must be submitted to the store.
    package mutating func take(from state: StateMachine, now: UInt64) -> StoreBatch {
        lastTaken = now
        let index = state.appliedIndex
        let batch = state.takeBatch()
        uncommitted.append((batch.number, index))
        return batch
    }

    /// Queues `body` until all batches taken so far are durable. Returns false if they already are.
    package mutating func wait(_ body: @escaping () -> Void) -> Bool {
        guard let last = uncommitted.last else { return false }
        waiters.append((last.batch, body))
        return true
    }

    /// Called when everything up to this batch is durable. Returns the callers that have waited for that.
    package mutating func committed(_ number: UInt64) -> [() -> Void] {
        while let first = uncommitted.first, first.batch <= number {
            storedIndex = first.index
            uncommitted.removeFirst()
        }
        guard let first = waiters.first, first.batch <= number else { return [] }
        let ready = waiters.filter { $0.batch <= number }
        waiters.removeAll { $0.batch <= number }
        return ready.map(\.body)
    }

    /// Called when another store has replaced the previous one, whose batches will never be reported.
    mutating func restart(storedIndex: LogIndex) {
        self.storedIndex = storedIndex
        uncommitted = []
    }

    /// Removes and returns the waiters after the store was replaced. They can run immediately, because the new store is already durable.
    package mutating func takeWaiters() -> [() -> Void] {
        defer { waiters = [] }
        return waiters.map(\.body)
    }

    /// The index up to which the in-memory log can be compacted. The last `kept` stored entries stay for briefly lagging followers, unless
    /// the log exceeds `bytesMost`. Nil if too few entries could be dropped to be worthwhile.
    package func compactableIndex(
        _ raft: borrowing RaftNode, kept: LogIndex, atLeast step: LogIndex, bytesMost: Int = .max
    ) -> LogIndex? {
        if raft.heldBytes > bytesMost {
            // Compact down to half the limit, so that this does not happen for every batch.
            let last = min(raft.firstIndex(holding: bytesMost / 2) - 1, storedIndex, raft.appliedIndex, raft.stableIndex)
            if last >= raft.firstIndex { return last }
        }
        guard storedIndex > kept, storedIndex - kept > raft.firstIndex + step else { return nil }
        return min(storedIndex - kept, raft.appliedIndex)
    }
}
