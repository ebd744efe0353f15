// Replaces the store with one that the leader has sent. The old state serves reads until a worker has indexed the new one.
//
//     received -> the applier is idle -> Raft accepts -> snapshot record in the WAL -> worker: swap the stores, load -> installed
//
// After a crash in between, `RecoveredStorage` finds the snapshot record and the received database, and completes the installation.

import Formats
import Linux
import MVCC
import Primitives
import Raft
import RaftTransport
import StateMachine

final class SnapshotInstaller: ReplicaPart {
    private enum Stage {
        case idle
        case received(Message, ReceivedSnapshotDatabase)
        case accepted(ReceivedSnapshotDatabase)
        case loading
    }

    // Sendable: the worker that builds it keeps no reference to it.
    private struct Loaded: @unchecked Sendable {
        let store: any ReplicaStore
        let state: StateMachine
        let quotas = PrefixQuotas()
    }

    private let loader: StateLoader
    private let applier: Applier
    private let writer: StoreWriter
    private let truncator: LogTruncator
    private let worker: Worker
    private var stage = Stage.idle

    init(
        _ context: ReplicaContext, _ loader: StateLoader, _ applier: Applier, _ writer: StoreWriter, _ truncator: LogTruncator,
        _ worker: Worker
    ) {
        (self.loader, self.applier, self.writer, self.truncator, self.worker) = (loader, applier, writer, truncator, worker)
        super.init(context)
    }

    /// Takes one snapshot at a time. The leader notices that another one was not installed, and sends it again.
    func received(_ message: Message, _ database: ReceivedSnapshotDatabase) {
        guard case .idle = stage, let snapshot = message.snapshot, message.context != SnapshotSource.repairMarker,
            raft.isWellFormed(message)
        else { return loader.disk.discard(database) }
        do {
            // Once Raft has accepted the snapshot, the member could not start without it.
            _ = try Membership(snapshotDocument: snapshot.data)
            stage = .received(message, try loader.disk.keep(database, index: snapshot.metadata.index))
        } catch {
            halt("cannot keep a received snapshot: \(error)")
        }
    }

    /// Passes a received snapshot to Raft. Entries that were handed out come first, because they may change the membership.
    func offer() {
        guard case .received(let message, let database) = stage, applier.isIdle else { return }
        invariant(!isInstalling, "two snapshots are installed at once")
        raft.step(message)
        // The snapshot may be of an earlier term, or contain nothing new.
        stage = isInstalling ? .accepted(database) : .idle
        if !isInstalling { loader.disk.discard(database) }
    }

    func install(_ snapshot: Snapshot) {
        let index = snapshot.metadata.index
        guard case .accepted(let database) = stage else { return halt("the snapshot at \(index) came without its database") }
        stage = .loading
        report("applying snapshot", [("incoming-leader-snapshot-index", "\(index)")])
        do { try truncator.saveReceived(SnapFile(snapshot)) } catch { return halt("\(error)") }
        if case .fail(let code) = Failpoint.snapshotMarked.hit() { return halt("\(SystemError("use", database.path, code: code))") }
        let done = whileRunning { [unowned self] (result: Result<Loaded, any Error>) in
            do { activate(try result.get(), at: index) } catch { return halt("cannot restore the received snapshot: \(error)") }
            // A restart needs the image until the store has recorded the snapshot's index.
            writer.afterCommit { [unowned self] in
                if case .image = database { loader.disk.discard(database) }
                stage = .idle
            }
        }
        reportPeriodically("still loading the received snapshot") { [unowned self] in
            raft.installing == index ? [("snapshot-index", "\(index)")] : nil
        }
        writer.suspend()
        store.cancelDefragmentation()
        writer.afterCommit { [unowned self] in
            worker.run(loop, { [loader, store] in Result { try Self.load(snapshot, database, loader, replacing: store) } }, done)
        }
    }

    private static func load(
        _ snapshot: Snapshot, _ database: ReceivedSnapshotDatabase, _ loader: StateLoader, replacing old: any ReplicaStore
    ) throws -> Loaded {
        old.waitUntilCommitted()
        try loader.disk.replaceStore(with: database)
        let (store, state) = try loader.load()
        try state.adopt(snapshotDocument: snapshot.data, index: snapshot.metadata.index, term: snapshot.metadata.term)
        let loaded = Loaded(store: store, state: state)
        loaded.quotas.reload(state.kv)
        state.kv.releaseView()
        return loaded
    }

    private func activate(_ loaded: Loaded, at index: LogIndex) {
        invariant(raft.installing == index && loaded.state.appliedIndex >= index, "the snapshot at \(index) is not the accepted one")
        invariant(applier.isIdle && writer.uncommitted.isEmpty, "the old state changed during the installation")
        let old = state
        guard loaded.state.appliedIndex >= old.appliedIndex else { return halt("the snapshot at \(index) is older than the store") }
        old.kv.retractIndex()
        old.kv.releaseView()
        (context.state, context.store) = (loaded.state, loaded.store)
        (state.kv.operations, state.clock, state.raftTerm) = (old.kv.operations, old.clock, old.raftTerm)
        state.kv.diskStalls.check = old.kv.diskStalls.check
        raft.applied(to: index)
        writer.resume()
        if settings.plantedDefect != .forgetsWatchers { applier.hub.storeReplaced(known: old.kv.currentRevision, by: state.kv) }
        applier.quotas.adopt(loaded.quotas)
        emit(.storeReplaced)
        if state.membership.removed.contains(identity.member) { markRemoved() }
        report("applied snapshot", [("current-applied-index", "\(state.appliedIndex)")])
    }
}

extension SnapFile {
    init(_ snapshot: Snapshot) {
        let metadata = snapshot.metadata
        self.init(data: snapshot.data, index: metadata.index, term: metadata.term, confState: metadata.confState.encoded)
    }
}
