// One running member, in the server and in the simulator (docs/adr/0037-one-replica.md). It creates its parts, and defines their order in
// a loop iteration. The loop's thread owns all of them.
//
//     Proposals -> Raft -> WALWriter, Peers -> committed -> Applier -> responses, watch events, Reads
//                                                                  \-> StoreWriter -> LogTruncator

import Compatibility
import GRPC
import Linux
import MVCC
import Primitives
import Raft
import StateMachine
import Telemetry

package final class Replica: ReplicaPart {
    package let responder = Responder()
    package let scheduler: WorkScheduler
    package let wal: WALWriter
    package let storeWriter: StoreWriter
    package let maintenance: StoreMaintenance
    package let leadership: Leadership
    package let proposals: Proposals
    package let reads: Reads
    package let leases: LeaseTimers
    package let catchUp: CatchUpTracker
    package let stalls: StallMonitor
    package let space: SpaceQuota
    package let applier: Applier
    package let peers: Peers
    package let views: IOThreadReadViews
    package let transfers = Worker(name: "transfers")

    private let disk: any ReplicaDisk
    private let truncator: LogTruncator
    private let catchUpReader: CatchUpReader
    private let installer: SnapshotInstaller
    private let watermarks: AckWatermarkStore
    private let slowLog: SlowRequestLog
    private var isDriving = false
    private var hasNewMembers = false

    package init(_ storage: RecoveredStorage, settings: ReplicaSettings, loop: EventLoop) {
        var raftSettings = settings.raft
        (raftSettings.id, raftSettings.electionTicks) = (storage.state.settings.member, settings.electionTicks)
        raftSettings.startsMembersFromSnapshot = true
        let raft = RaftNode(settings: raftSettings, seed: loop.randomNumber(), restart: storage.restart)
        let context = ReplicaContext(settings, loop, raft, storage.state, storage.store)
        disk = storage.loader.disk
        scheduler = WorkScheduler(context)
        wal = WALWriter(context, storage.log, syncs: storage.syncs)
        slowLog = SlowRequestLog(context, wal)
        truncator = LogTruncator(context, wal, disk, transfers, restart: storage.restart)
        catchUpReader = CatchUpReader(context, storage.log)
        storeWriter = StoreWriter(context, truncator, commits: storage.loader.commits)
        maintenance = StoreMaintenance(context, storeWriter, scheduler)
        leadership = Leadership(context)
        proposals = Proposals(context, responder, leadership, storage.log)
        reads = Reads(context, leadership, slowLog)
        leases = LeaseTimers(context, proposals, leadership)
        catchUp = CatchUpTracker(context, reads, maintenance)
        stalls = StallMonitor(context, wal, storeWriter, proposals, catchUp)
        space = SpaceQuota(context, proposals, reads, maintenance, catchUp)
        applier = Applier(context, proposals, responder, storeWriter, truncator, space, slowLog, scheduler)
        views = IOThreadReadViews(context, reads, applier)
        installer = SnapshotInstaller(context, storage.loader, applier, storeWriter, truncator, transfers)
        watermarks = AckWatermarkStore(context, disk, fencedAfter: storage.fencedAfter, peers: storage.peerWatermarks)
        peers = Peers(context, proposals, leadership, watermarks, SnapshotSource(context, storeWriter, truncator), installer)
        super.init(context)
        observe { [unowned self] in handle($0) }
        loop.atEndOfIteration { [unowned self, lifetime = context.lifetime] in if !lifetime.isOver { runIteration() } }
        loop.observeIteration = whileRunning { [unowned self] in scheduler.iterationEnded($0) }
        state.kv.diskStalls.check = loop.makeDiskStallCheck()
        state.raftTerm = self.raft.term
        adoptCompatibilityVersion()
        setClock()
    }

    deinit { (context.lifetime.isOver, context.observers) = (true, []) }

    package func observe(_ observer: @escaping (ReplicaEvent) -> Void) { context.observers.append(observer) }

    package func recordDurations(in families: ServerMetrics) {
        context.families = families
        applier.durations = ApplyDurationRecorder(families.server)
    }

    package func respond(_ reply: Reply, _ result: Result<Bytes, GRPCStatus>) { responder.respond(reply, result) }

    /// Updates the state machine's clock, and returns the monotonic time.
    @discardableResult
    package func setClock() -> UInt64 {
        let now = loop.readClock()
        state.clock = ApplyClock(now: Nanoseconds(now), unixTime: Int64(loop.readWallClock() / 1_000_000_000))
        return now
    }

    // MARK: Start and stop

    /// Starts to take part in the cluster. The transport must deliver to `peers`.
    package func start(_ transport: (any ReplicaTransport)?) {
        loop.assertOwner()
        context.transport = transport
        peers.connect()
        applier.quotas.reload(state.kv)
        // Apply the committed entries first, including a new cluster's member list, because they determine the voters.
        applyAllCommitted()
        if isStopped { return }
        watermarks.begin()
        if raft.isOnlyVoter {
            raft.campaign()
        } else if settings.advancesFirstElection {
            // When a whole cluster starts there is no leader, so skip most of the first election timeout. Pre-vote keeps this from
            // disrupting an existing leader.
            for _ in 0..<max(0, settings.electionTicks - 3) { raft.tick() }
        }
        tick()
        loop.iterateAgain()
    }

    /// Writes what is left and releases the disk. Nothing is served after this.
    package func stop() {
        loop.assertOwner()
        applyAllCommitted()
        guard !isStopped else { return }
        transport?.flush()
        storeWriter.submit(force: true)
        context.lifetime.isOver = true
        transport?.stop()
        emit(.closed)
        state.kv.releaseView()
        store.cancelDefragmentation()
        store.waitUntilCommitted()
        do {
            try wal.log.sync()
            // The next start completes an installation, as after a crash.
            if !isInstalling { try disk.close(store, state) }
        } catch { warn("failed to close the data directory, so the next start takes longer", [("error", "\(error)")]) }
    }

    private func applyAllCommitted() {
        while !isStopped, raft.hasReady || !applier.isIdle { drive() }
    }

    // MARK: The loop iteration

    private func runIteration() {
        scheduler.requestsEnded(at: setClock())
        leases.revokeExpired()
        catchUp.update()
        peers.updateRoom()
        drive()
        if raft.hasFilledRoom { loop.iterateAgain() }
        if !isStopped { truncator.releaseIfSynced() }
        guard !isStopped else { return }
        invariant(!leadership.isEstablished || raft.isLeader, "a deposed leader still manages the leases")
        invariant(storeWriter.isSuspended == (applier.isInsideEntry || isInstalling), "the store writer missed a suspension or its end")
        watermarks.recordIfNeeded()
        storeWriter.submit(force: false)
        space.raiseAlarmIfConfirmed()
        maintenance.run()
        views.publish()
        applier.catchUpWatchers()
        state.kv.releaseView()
    }

    private func drive() {
        invariant(!isDriving, "the replica was entered from one of its own callbacks")
        isDriving = true
        defer { isDriving = false }
        proposals.offer()
        applier.run()
        while !isStopped {
            if exchange(&hasNewMembers, with: false) { peers.connect() }
            reads.runReady()
            reads.requestIndex()
            installer.offer()
            raft.isApplyPaused = !applier.isIdle || store.isBacklogged
            guard raft.hasReady else { break }
            perform(raft.ready())
        }
        // Applied entries and confirmed reads may have led to proposals, which must not wait for the next heartbeat.
        proposals.offer()
        if raft.hasReady { loop.iterateAgain() }
    }

    /// Does what Raft asks for. The order matters, and a failed write ends it.
    private func perform(_ ready: Ready) {
        do { try watermarks.persistFence() } catch { return halt("\(error)") }
        state.raftTerm = raft.term
        if let soft = ready.softState {
            leadership.changed(soft)
            proposals.leaderChanged()
            reads.leaderChanged()
        }
        if let snapshot = ready.snapshot { installer.install(snapshot) }
        if isStopped { return }
        wal.write(ready.entries, ready.hardState)
        // A leader sends before it syncs, so that its disk works in parallel with its followers'. Raft withholds what must wait.
        if !ready.messages.isEmpty { peers.send(ready.messages) }
        for read in ready.compactedReads { catchUpReader.start(read) }
        if let ticket = ready.ticket { sync(ticket) }
        if isStopped { return }
        for response in ready.readStates { reads.confirm(response) }
        guard !ready.committed.isEmpty else { return }
        applier.add(ready.committed)
        applier.run()
    }

    /// Syncing on this thread saves two thread switches, unless the disk is slow or there is other work to do.
    private func sync(_ ticket: WriteTicket) {
        if wal.syncsInBackground || scheduler.hasClientWork || scheduler.backgroundReads > 0 {
            return wal.sync(ticket, inBackground: true)
        }
        transport?.flush()
        views.publish()
        wal.sync(ticket, inBackground: false)
        scheduler.times.note("fdatasync of the log", wal.lastSync.took)
    }

    private func tick() {
        setClock()
        slowLog.noteHeartbeat()
        raft.tick()
        raft.snapshotCostBytes = store.usedBytes + settings.snapshotOverheadBytes
        stalls.tick()
        catchUp.tick()
        if truncator.transfers > 0 { space.limitTransfers() }
        watermarks.tick()
        proposals.expire()
        reads.expire()
        peers.releaseRemovals()
        truncator.compactLegacyEntries(stored: storeWriter.storedIndex)
        truncator.releaseSegments()
        leases.tick()
        after(settings.heartbeat) { [unowned self] in tick() }
    }

    private func adoptCompatibilityVersion() { state.kv.omitsLeasesFromKeysOnly = compatibilityVersion.omitsLeasesFromKeysOnly }

    private func handle(_ event: ReplicaEvent) {
        switch event {
        case .effect(.termBegan, let entry):
            leadership.termBegan(entry.term)
            proposals.termBegan()
            // Older etcd leaders drop ReadIndex requests that arrive before the first entry of their term commits.
            reads.retry(after: 0)
        case .effect(.alarmsChanged, _): space.alarmsChanged()
        case .effect(.clusterVersionChanged(let new, let former), let entry):
            truncator.versionChanged(to: new, from: former, at: entry.index)
            adoptCompatibilityVersion()
        case .effect(.permissionsChanged, _): views.permissions += 1
        case .membershipChanged:
            reads.membershipChanged()
            hasNewMembers = true
        case .storeReplaced:
            views.permissions += 1
            hasNewMembers = true
            adoptCompatibilityVersion()
        case .closed:
            state.kv.retractIndex()
            proposals.failAll()
            reads.failAll()
        default: break
        }
    }
}
