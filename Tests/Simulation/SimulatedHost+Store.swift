// The store of a simulated member, handled as in the server: batches that trail the log, snapshot records that allow log truncation, and
// snapshots for members that are too far behind.

import Formats
import GRPC
import MVCC
import Primitives
import Raft
import ReplicaCore
import StateMachine

extension SimulatedHost {
    // MARK: - Restart

    /// Opens the store, or the received snapshot if a crash interrupted its installation.
    func openState() -> StateMachine {
        let mark = disk.newestMark
        let received = disk.received
        disk.received = nil
        let state = makeState(disk.store)
        guard state.appliedIndex < mark.index else { return state }
        guard let received, received.index >= mark.index else {
            world.fail(
                "\(id) finds its store at entry \(state.appliedIndex), before the snapshot record at \(mark.index) where its log begins")
        }
        disk.store = received.store
        let restored = makeState(disk.store)
        do throws(SnapshotMembershipError) {
            try restored.adopt(snapshotDocument: mark.data ?? [], index: mark.index, term: mark.term)
        } catch { world.fail("\(error)") }
        return restored
    }

    private func makeState(_ store: InMemoryStore) -> StateMachine {
        var settings = StateMachine.Settings(member: id, cluster: ClusterID(1))
        settings.lease.minimumTTL = 1
        settings.lease.electionTimeout = Nanoseconds(10 * world.plan.tick) * 1_000
        settings.learnersMax = 2
        // Report disk waits now and then, because reads then yield at additional points.
        let yieldPoint = YieldPoint()
        var polls = 0
        yieldPoint.diskStallCheck = {
            polls += 1
            return polls % 3 == 0
        }
        do throws(StoreLoadError) {
            return try StateMachine(store, settings: settings, hasher: PlainPasswords(), yieldPoint: yieldPoint)
        } catch {
            world.fail("\(id) cannot open its store: \(error)")
        }
    }

    // MARK: - Batches

    func submitBatch(force: Bool) {
        guard let node, node.state.hasBatch else { return }
        // The store must not contain anything that the log may lose.
        if world.plan.appliesBeforeStable, node.state.appliedIndex > node.raft.stableIndex { return }
        let interval = UInt64(world.plan.batchEvery) * 1_000
        guard force || node.batches.isDue(node.state, now: now, interval: interval, operationsMax: 100) else { return }
        let index = node.state.appliedIndex
        if marks.isDue(at: index), !isInstalling {
            let document = node.state.membership.snapshotDocument
            let file = SnapFile(data: document, index: index, term: node.state.appliedTerm, confState: [])
            marks.capture(file)
            if world.breakage == .snapshotsBeforeStored { _ = marks.takeFileToWrite(storedThrough: index).map(write) }
        }
        let batch = node.batches.take(from: node.state, now: now)
        if batch.number % 4 == 0 { world.history.verifyState(node.state, member: id) }
        let store = disk.store
        store.submit(batch)
        if store.waitingBatches == 1 { scheduleCommit(store) }
    }

    private func scheduleCommit(_ store: InMemoryStore) {
        var time = Int.random(in: 100...world.plan.storeSyncMax, using: &world.random)
        if world.isFaulty && isDiskSlow { time += Int.random(in: 0...300_000, using: &world.random) }
        world.schedule(after: time, .call(id, incarnation, { $0.commit(store) }))
    }

    private func commit(_ store: InMemoryStore) {
        // A store that was replaced has nothing more to report.
        guard let node, store === disk.store, store.waitingBatches > 0 else { return }
        store.commit(Int.random(in: 1...store.waitingBatches, using: &world.random))
        node.state.batchCommitted(store.committedBatch)
        for waiter in node.batches.committed(store.committedBatch) { waiter() }
        if let file = marks.takeFileToWrite(storedThrough: node.batches.storedIndex) { write(file) }
        let kept = LogIndex(world.plan.catchUpEntries)
        if let index = node.batches.compactableIndex(node.raft, kept: kept, atLeast: min(kept, 20)) { node.raft.compact(to: index) }
        if store.waitingBatches > 0 { scheduleCommit(store) }
        scheduleIteration()
    }

    private func whenStored(_ body: @escaping () -> Void) {
        submitBatch(force: true)
        if let node, !node.batches.wait(body) { body() }
    }

    /// The snapshot file must be durable before its record is written to the log.
    private func write(_ file: SnapFile) {
        let time = Int.random(in: 0...world.plan.syncMax, using: &world.random)
        world.schedule(
            after: time,
            .call(
                id, incarnation,
                { host in
                    guard host.marks.mark(file, after: host.disk.newestTicket) != nil else { return }
                    host.disk.write([.mark(file)])
                    host.scheduleIteration()
                }))
    }

    func compactSlice(_ node: MemberCore) {
        guard node.state.kv.isCompacting, node.batches.count <= 4 else { return }
        if !node.state.kv.compactionStep(budget: 20) { scheduleIteration() }
    }

    // MARK: - Snapshots

    func sendStore(_ message: Message) {
        if world.breakage == .sendsStaleSnapshots { return sendImage(message) }
        whenStored { [unowned self] in sendImage(message) }
    }

    private func sendImage(_ message: Message) {
        guard let node else { return }
        let image = disk.store.crashed()
        let view = image.view()
        var membership = Membership()
        do { try membership.restore(view) } catch { unreachable("\(error)") }
        let isOld = world.breakage == .sendsStaleSnapshots
        let index = isOld ? node.state.appliedIndex : StateMachine.appliedIndex(in: view)
        let term = isOld ? node.state.appliedTerm : StateMachine.appliedTerm(in: view)
        guard index >= message.snapshot!.metadata.index, node.raft.term == message.term else {
            node.raft.reportSnapshot(to: message.to, succeeded: false)
            return scheduleIteration()
        }
        let conf = ConfState(
            voters: membership.voters.map(\.id), learners: membership.members.filter(\.isLearner).map(\.id))
        var message = message
        message.snapshot = Snapshot(
            metadata: SnapshotMetadata(index: index, term: term, confState: conf), data: membership.snapshotDocument)
        world.log(id, "sends its store at \(index) to \(message.to)")
        world.send(message, with: image)
    }

    /// The complete snapshot has arrived, so Raft may accept it.
    func receive(_ message: Message, with image: InMemoryStore) {
        guard let node, let snapshot = message.snapshot, !isInstalling, disk.received == nil else { return }
        let store = image.crashed()
        store.holdsCommits = true
        disk.received = (snapshot.metadata.index, store)
        receive(message)
        // The snapshot is of an earlier term, or contains nothing new.
        if node.raft.installing != snapshot.metadata.index { disk.received = nil }
    }

    /// Persists the snapshot record. The member's log now starts at the snapshot, although the store is not installed yet.
    func accept(_ snapshot: Snapshot, _ node: MemberCore) {
        let metadata = snapshot.metadata
        guard disk.received?.index == metadata.index else { world.fail("\(id) takes a snapshot that came without its store") }
        isInstalling = true
        let hard = node.raft.hardState
        let file = SnapFile(data: snapshot.data, index: metadata.index, term: metadata.term, confState: [])
        disk.write([.mark(file), .hardState(HardState(term: hard.term, vote: hard.vote, commit: max(hard.commit, metadata.index)))])
        persisted(through: disk.sync())
        let mark = WALSnapshotRecord(index: metadata.index, term: metadata.term)
        if let index = marks.keep(mark) { disk.release(upTo: index) }
        checkedCommit = max(checkedCommit, metadata.index)
        let time = Int.random(in: 0...20_000, using: &world.random)
        world.schedule(after: time, .call(id, incarnation, { $0.install(snapshot) }))
    }

    private func install(_ snapshot: Snapshot) {
        guard let node, let received = disk.received else { return }
        let known = node.state.kv.currentRevision
        disk.store = world.breakage == .skipsInstall ? disk.copy().store : received.store
        disk.received = nil
        do throws(SnapshotMembershipError) { try node.install(makeState(disk.store), snapshot) } catch { world.fail("\(error)") }
        isInstalling = false
        applied = node.state.appliedIndex
        world.log(id, "continues from a snapshot at \(applied)")
        world.history.verifyState(node.state, member: id)
        if node.state.membership.removed.contains(id) && removedAt == nil { removedAt = applied }
        submitBatch(force: true)
        if world.breakage != .forgetsWatchers { hub.storeReplaced(known: known, by: node.state.kv) }
        for waiter in node.batches.takeWaiters() { waiter() }
        run(node.reads.takeReady(applied: applied))
        scheduleIteration()
    }
}

/// A stand-in for password hashing, which would be too slow here. Nothing depends on the hashes.
private struct PlainPasswords: PasswordHasher {
    func hash(_ password: Bytes) -> Bytes? { password }
    func matches(_ password: Bytes, hash: Bytes) -> Bool { password == hash }
}
