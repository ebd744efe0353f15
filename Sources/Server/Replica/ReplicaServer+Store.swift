// Writes applied changes to the store in batches, and makes Raft snapshots so that the log can be shortened. Compaction and slow
// watchers are served in slices between requests.

import Formats
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import ReplicaCore
import StateMachine
import WAL

extension ReplicaServer {
    /// Reports the times of writes and commits to the metrics. Must be called again when the store was replaced.
    func observeDiskDurations() {
        guard let families else { return }
        let (writes, syncs) = (families.disk.walWriteDurationSeconds, families.disk.walFsyncDurationSeconds)
        log.observe(DiskLog.LatencyObserver(write: { writes.observe(nanoseconds: $0) }, sync: { syncs.observe(nanoseconds: $0) }))
        // A commit of LMDB only writes pages and syncs. Unlike bbolt, it has nothing to rebalance or spill.
        let (commits, pages) = (
            families.disk.backendCommitDurationSeconds, families.debugging.diskBackendCommitWriteDurationSeconds
        )
        store.observeCommits {
            commits.observe(nanoseconds: $0)
            pages.observe(nanoseconds: $0)
        }
    }

    package func submitBatch(force: Bool) {
        // Never submit a partially applied entry. Earlier changes were submitted when the incremental apply began.
        guard state.hasBatch, incrementalApply == nil else { return }
        let now = loop.now
        let isDue = core.batches.isDue(state, now: now, interval: settings.batchInterval, operationsMax: settings.batchLimit)
        let index = state.appliedIndex, appliedTerm = state.appliedTerm
        // As in etcd, the .snap file is written at exactly the entry at which it is due.
        let needsFile = !isInstalling && snapshots.isDue(at: index, needed: snapshotNeeded)
        guard force || isDue || needsFile else { return scheduleSubmit() }
        if needsFile {
            snapshots.describe(
                SnapFile(data: state.membership.snapshotDocument, index: index, term: appliedTerm, confState: raft.confState.encoded))
        }
        store.submit(core.batches.take(from: state, now: now))
    }

    private func scheduleSubmit() {
        guard submitTimer == nil else { return }
        submitTimer = loop.schedule(after: settings.batchInterval) { [weak self] in
            guard let self else { return }
            submitTimer = nil
            if !isStopped { submitBatch(force: true) }
        }
    }

    /// Calls `body` once the store has everything that was applied so far.
    package func whenStored(_ body: @escaping () -> Void) {
        submitBatch(force: true)
        if !core.batches.wait(body) { body() }
    }

    /// Called when the store has committed a batch. Completions from a store that has since been replaced are ignored.
    func batchCommitted(_ number: UInt64, generation: Int, _ error: StoreError?) {
        guard !isStopped, generation == storeGeneration else { return }
        if let error { return halt("\(error)") }
        releaseStoredRevisions(number)
        for body in core.batches.committed(number) { body() }
        if raft.isApplyPaused && !store.isBacklogged && unapplied == nil { raft.isApplyPaused = false }
        compactRaftLog()
        if let file = snapshots.take(storedThrough: storedIndex) { write(file) }
    }

    /// Drops the in-memory copies of revisions that the store has committed.
    private func releaseStoredRevisions(_ number: UInt64) {
        // The store's thread also references these buffers. The last owner frees them, and that should not be the main thread.
        if let memory = state.batchCommitted(number) { store.free(memory) }
    }

    // MARK: Defragmentation

    /// Repacks the store in the background. It begins when the current compaction has ended: records that are deleted after they were
    /// copied would leave the new pages half empty.
    package func defragment(_ done: @escaping (DefragmentationError?) -> Void) {
        defragmentationWaiters.append(done)
        loop.iterateAgain()
    }

    private func startDefragmentation() {
        guard !defragmentationWaiters.isEmpty, !isInstalling else { return }
        let waiters = defragmentationWaiters
        defragmentationWaiters = []
        let (started, before) = (loop.now, store.allocatedBytes)
        report("starting defragment", [("current-db-size-bytes", "\(before)"), ("current-db-size-in-use-bytes", "\(store.usedBytes)")])
        metrics.defragmentsUnderWay += 1
        let mailbox = loop.mailbox
        let box = EventLoopBound<(DefragmentationError?) -> Void> { [weak self] error in
            guard let self else { return }
            metrics.defragmentsUnderWay -= 1
            families?.disk.backendDefragDurationSeconds.observe(nanoseconds: loop.now &- started)
            if let error {
                warn("failed to defragment", [("error", "\(error)")])
            } else {
                let after = store.allocatedBytes
                report(
                    "finished defragment",
                    [
                        ("current-db-size-bytes", "\(after)"), ("current-db-size-bytes-diff", "\(after - before)"),
                        ("took", "\((loop.now &- started) / 1_000_000)ms"),
                    ])
            }
            for done in waiters { done(error) }
        }
        // Submit the open batch first, because it holds the last deletions of a compaction.
        submitBatch(force: true)
        store.defragment { error in mailbox.post { box.value(error) } }
    }

    // MARK: Shortening the log

    /// Caps the entries kept in memory: 5,000 entries of a megabyte would exceed most stores. A follower that lags more gets a snapshot.
    private static let catchUpBytesMost = 256 << 20
    /// The cap on the entries kept in memory by a member without peers.
    private static let unsentBytesMost = 4 << 20

    /// Drops stored entries from raft's in-memory log, keeping some so that briefly disconnected followers can catch up.
    private func compactRaftLog() {
        guard !keepsLog else { return }
        let kept = isOnlyVoter ? 64 : settings.catchUpEntries
        // Compact the log in steps of up to 1,000 entries, or fewer if --snapshot-catchup-entries is smaller.
        let step = isOnlyVoter ? 1_000 : min(1_000, settings.catchUpEntries)
        let bytes = connectedPeers.isEmpty ? ReplicaServer.unsentBytesMost : ReplicaServer.catchUpBytesMost
        if let index = core.batches.compactableIndex(core.raft, kept: kept, atLeast: step, bytesMost: bytes) { raft.compact(to: index) }
    }

    /// Whether the log must not be compacted: during a snapshot transfer or installation, and shortly after a transfer.
    var keepsLog: Bool { transfersUnderWay > 0 || loop.now < transferGrace || isInstalling }

    /// Writes a `.snap` file in the background, and then its snapshot record to the WAL.
    private func write(_ file: SnapFile) {
        let directory = directory.snap
        transfers.run(
            loop,
            { () -> Result<SnapFileManager.SaveDurations, LogError> in
                do throws(LogError) { return .success(try directory.save(file)) } catch { return .failure(error) }
            },
            { [weak self] result in
                guard let self, !isStopped else { return }
                do throws(LogError) {
                    observe(try result.get())
                    guard snapshots.mark(file, after: lastTicket) else { return }
                    // On a fast disk the snapshot record is synced at once; on a slow one, with the next write.
                    if !syncPolicy.inBackground {
                        try log.sync()
                        raft.persisted(through: lastTicket)
                        try snapshots.synced(lastTicket + 1, keepingSegments: keepsLog)
                    }
                } catch { return halt("\(error)") }
                report("saved snapshot", [("snapshot-index", "\(file.index)")])
            })
    }

    /// Saves a snapshot received from another member, synchronously.
    func saveReceived(_ file: SnapFile) throws(LogError) {
        observe(try directory.snap.save(file))
        let mark = WALSnapshotRecord(index: file.index, term: file.term, confState: file.confState)
        log.append(mark)
        log.set(WALHardState(term: raft.term, vote: raft.vote, commit: max(raft.commitIndex, file.index)))
        try log.sync()
        raft.persisted(through: lastTicket)
        try snapshots.marked(mark, keepingSegments: keepsLog)
    }

    private func observe(_ times: SnapFileManager.SaveDurations) {
        guard let families else { return }
        families.debugging.snapSaveMarshallingDurationSeconds.observe(nanoseconds: times.encoding)
        families.snap.fsyncDurationSeconds.observe(nanoseconds: times.writing)
        families.debugging.snapSaveTotalDurationSeconds.observe(nanoseconds: times.encoding + times.writing)
    }

    // MARK: Work in slices

    func compactSlice() {
        if incrementalApply != nil { return }
        guard state.kv.isCompacting else { return finishCompactions() }
        // Deletions become durable with their batch. Too many batches in the queue would delay puts.
        if core.batches.count > 4 || state.kv.isCompactionBlocked { return }
        let began = Linux.Clock.monotonic()
        let end = sliceEnd(least: 500_000)
        var isFinished: Bool
        repeat {
            isFinished = state.kv.compactionStep(budget: 250)
        } while !isFinished && !state.kv.isCompactionBlocked && Linux.Clock.monotonic() < end
        noteCompaction(began, isFinished: isFinished)
        if !isFinished { loop.iterateAgain() } else { finishCompactions() }
    }

    /// Records the duration of a compaction slice. A slice compacts both the index and the store, so it counts for both metrics.
    private func noteCompaction(_ began: UInt64, isFinished: Bool) {
        let now = Linux.Clock.monotonic()
        iterationTimes.note("compaction", now &- began)
        let pause = Double(now - began) / 1e6
        families?.debugging.mvccIndexCompactionPauseDurationMilliseconds.observe(pause)
        guard isFinished else {
            families?.debugging.mvccDBCompactionPauseDurationMilliseconds.observe(pause)
            return
        }
        // A compaction that continues after a restart counts from the start of this process.
        let total = Double(now - (compactionStarted == 0 ? began : compactionStarted)) / 1e6
        families?.debugging.mvccDBCompactionTotalDurationMilliseconds.observe(total)
        compactionStarted = 0
        metrics.lastCompaction = state.clock.unixTime
    }

    private func finishCompactions() {
        startDefragmentation()
        guard !compactionWaiters.isEmpty else { return }
        let waiting = compactionWaiters
        compactionWaiters = []
        // A physical compaction responds only after the deletions have been committed to the store.
        whenStored { [weak self] in
            for waiter in waiting { self?.respond(waiter.reply, .success(waiter.response)) }
        }
    }

    func catchUpSlice() {
        guard hub.hasLagging, let watches else { return }
        let began = Linux.Clock.monotonic()
        let end = sliceEnd(least: 300_000)
        while !hub.catchUp(state.kv, watches), Linux.Clock.monotonic() < end {}
        if hub.hasLagging { loop.iterateAgain() }
        iterationTimes.note("history for watchers", Linux.Clock.monotonic() &- began)
    }
}

extension Raft.ConfState {
    var message: RaftPB.ConfState {
        var conf = RaftPB.ConfState()
        conf.voters = voters.map(\.rawValue)
        conf.learners = learners.map(\.rawValue)
        conf.votersOutgoing = votersOutgoing.map(\.rawValue)
        conf.learnersNext = learnersNext.map(\.rawValue)
        conf.autoLeave = autoLeave
        return conf
    }

    var encoded: Bytes { message.encoded() }

    init(_ conf: RaftPB.ConfState) {
        self.init(
            voters: conf.voters.map { MemberID($0) }, learners: conf.learners.map { MemberID($0) },
            votersOutgoing: conf.votersOutgoing.map { MemberID($0) }, learnersNext: conf.learnersNext.map { MemberID($0) },
            autoLeave: conf.autoLeave)
    }
}
