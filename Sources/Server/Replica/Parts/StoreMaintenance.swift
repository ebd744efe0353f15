// Compacts the store in slices, and has it defragmented.

import GRPC
import Linux
import MVCC
import Primitives
import StateMachine
import Telemetry

package final class StoreMaintenance: ReplicaPart {
    private let writer: StoreWriter
    private let scheduler: WorkScheduler
    private var compactionStarted: UInt64?
    private var putsSeen: UInt64 = 0
    private var compactionWaiters: [() -> Void] = []
    private var defragmentationWaiters: [((any Error)?) -> Void] = []

    init(_ context: ReplicaContext, _ writer: StoreWriter, _ scheduler: WorkScheduler) {
        (self.writer, self.scheduler) = (writer, scheduler)
        super.init(context)
    }

    /// Calls `body` when the deletions of all applied compactions are committed to the store.
    package func whenCompacted(_ body: @escaping () -> Void) throws(GRPCStatus) {
        loop.assertOwner()
        try checkRoom(compactionWaiters)
        compactionWaiters.append(body)
    }

    /// Repacks the store in the background. It begins when the current compaction has ended: records that are deleted after they were
    /// copied would leave the new pages half empty.
    package func defragment(_ done: @escaping ((any Error)?) -> Void) {
        loop.assertOwner()
        do { try checkRoom(defragmentationWaiters) } catch { return done(error) }
        defragmentationWaiters.append(done)
        loop.iterateAgain()
    }

    func run() {
        guard !writer.isSuspended else { return }
        let puts = state.kv.operations.puts
        let newPuts = Int(puts - min(puts, exchange(&putsSeen, with: puts)))
        if state.kv.isCompacting, !state.kv.isCompactionBlocked {
            // Deletions take the store's spare time, because a long queue would delay writes. Without any, they must still outpace them.
            if writer.uncommitted.count <= 2 {
                compact(atMost: 16 * settings.keysPerStep)
            } else if newPuts > 0 {
                compact(atMost: 2 * newPuts)
            }
        }
        guard !state.kv.isCompacting else { return }
        if !defragmentationWaiters.isEmpty, metrics.defragmentsUnderWay == 0 { startDefragmentation() }
        guard !compactionWaiters.isEmpty else { return }
        let waiters = exchange(&compactionWaiters, with: [])
        writer.afterCommit { for body in waiters { body() } }
    }

    private func compact(atMost keys: Int) {
        let (kv, started) = (state.kv, compactionStarted ?? loop.now)
        invariant(!kv.isWriting, "a compaction changes the index in the middle of an entry")
        var left = keys
        let took = scheduler.run("compaction", atLeast: 500_000) {
            let budget = min(left, settings.keysPerStep)
            left -= budget
            return !kv.compactionStep(budget: budget) && !kv.isCompactionBlocked && left > 0
        }
        if left == 0 { loop.iterateAgain() }
        compactionStarted = kv.isCompacting ? started : nil
        // A slice compacts both the index and the store, so it counts for both metrics.
        families?.debugging.mvccIndexCompactionPauseDurationMilliseconds.observe(Double(took) / 1e6)
        if kv.isCompacting {
            families?.debugging.mvccDBCompactionPauseDurationMilliseconds.observe(Double(took) / 1e6)
        } else {
            families?.debugging.mvccDBCompactionTotalDurationMilliseconds.observe(Double(loop.readClock() - started) / 1e6)
            metrics.lastCompaction = state.clock.unixTime
        }
    }

    private func startDefragmentation() {
        invariant(!isInstalling, "a store that is being replaced is defragmented")
        let (waiters, started, before) = (exchange(&defragmentationWaiters, with: []), loop.now, store.allocatedBytes)
        report("starting defragment", [("current-db-size-bytes", "\(before)"), ("current-db-size-in-use-bytes", "\(store.usedBytes)")])
        metrics.defragmentsUnderWay += 1
        let ended = LoopCallback<(any Error)?>(loop)
        ended.handler = whileRunning { [unowned self] error in
            invariant(metrics.defragmentsUnderWay == 1, "one defragmentation runs at a time")
            metrics.defragmentsUnderWay = 0
            let (took, size) = (loop.now - started, store.allocatedBytes)
            families?.disk.backendDefragDurationSeconds.observe(nanoseconds: took)
            if let error {
                warn("failed to defragment", [("error", "\(error)")])
            } else {
                let sizes = [("current-db-size-bytes", "\(size)"), ("current-db-size-bytes-diff", "\(size - before)")]
                report("finished defragment", sizes + [("took", "\(took / 1_000_000)ms")])
            }
            for done in waiters { done(error) }
        }
        // The open batch holds the last deletions of a compaction.
        writer.submit(force: true)
        store.startDefragmentation { ended($0, isLast: true) }
    }
}
