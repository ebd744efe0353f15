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
    /// How many more revisions the compaction may delete now, and the counters from which that was last computed.
    private var allowance = 0
    private var seen: (puts: UInt64, batch: UInt64) = (0, 0)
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
        updateAllowance()
        if allowance > 0 { compact() }
        guard !state.kv.isCompacting else { return }
        if !defragmentationWaiters.isEmpty, metrics.defragmentsUnderWay == 0 { startDefragmentation() }
        guard !compactionWaiters.isEmpty else { return }
        let waiters = exchange(&compactionWaiters, with: [])
        writer.afterCommit { for body in waiters { body() } }
    }

    /// Deletions take the store's spare time, because a long queue would delay writes. A store without spare time still deletes some with
    /// every commit, and more than the two records that a put and its deletion leave behind.
    private func updateAllowance() {
        let (kv, before) = (state.kv, seen)
        seen.puts = kv.operations.puts
        guard kv.isCompacting, !kv.isCompactionBlocked else { return allowance = 0 }
        seen.batch = store.committedBatch
        allowance += 3 * Int(seen.puts - min(seen.puts, before.puts))
        if seen.batch != before.batch || kv.isHashingForCompaction { allowance = max(allowance, 4 * settings.keysPerStep) }
        if writer.uncommitted.count <= 2 { allowance = max(allowance, 16 * settings.keysPerStep) }
    }

    private func compact() {
        let (kv, started) = (state.kv, compactionStarted ?? loop.now)
        invariant(!kv.isWriting, "a compaction changes the index in the middle of an entry")
        let took = scheduler.run("compaction", atLeast: 500_000) {
            let budget = min(allowance, settings.keysPerStep)
            allowance -= budget
            return !kv.compactionStep(budget: budget) && !kv.isCompactionBlocked && allowance > 0
        }
        if allowance == 0 { loop.iterateAgain() }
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
