// Transfers whole stores between members, for a member that is too far behind for the log. Both directions stream from and to the
// disk on other threads, while the member continues serving.
//
//     Raft wants a snapshot sent -> an image of the store, with its applied index and member list -> transport
//     transport received one     -> <index>.snap.db from etcd, or a finished store.received from Covey
//                                -> Raft accepts -> .snap file, and snapshot record in the WAL
//                                -> for a .snap.db image: store.new is built from it
//                                -> swapped with the store -> Raft continues from there
//
// After a crash in between, `MemberBoot` finds the snapshot record and the received image or store, and completes the installation.

import Formats
import GRPC
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import RaftTransport
import ReplicaCore
import StateMachine
import Telemetry
import WAL

/// An image of the store with its index and term, all read in one transaction.
final class StoreSnapshotImage: SnapshotDatabaseSource, @unchecked Sendable {
    // Created on the transfer thread, and then used by one thread of the transport at a time.
    private let image: SnapshotFileStream
    let index: LogIndex
    let term: Term
    let conf: Raft.ConfState
    let document: Bytes
    private let madeAt = Linux.Clock.monotonic()
    private let times: Histogram?

    /// `times`: records how long the image was in use.
    init(_ store: LMDBStore, times: Histogram?) throws(StoreError) {
        self.times = times
        image = try store.snapshot(digest: false)
        let view = image.view
        var membership = Membership()
        do { try membership.restore(view) } catch { throw .damaged(path: store.path, what: error.cause) }
        document = membership.snapshotDocument
        index = StateMachine.appliedIndex(in: view)
        term = StateMachine.appliedTerm(in: view)
        conf = Raft.ConfState(
            voters: membership.voters.map(\.id), learners: membership.members.filter(\.isLearner).map(\.id))
    }

    deinit { times?.observe(nanoseconds: Linux.Clock.monotonic() - madeAt) }

    var byteCount: Int { image.imageBytes }
    var trees: [BoltBucketPageRange]? { image.trees }

    func next(_ bytesMax: Int) -> Bytes? { image.next(bytesMax) }
}

extension ReplicaServer {
    // MARK: Sending

    func sendStore(_ message: Message) {
        let target = message.to
        transfersUnderWay += 1
        report("sending database snapshot", [("remote-peer-id", "\(target)")])
        whenStored { [weak self] in
            guard let self, !isStopped else { return }
            let (store, times) = (store, families?.disk.backendSnapshotDurationSeconds)
            transfers.run(
                loop,
                { () -> Result<StoreSnapshotImage, StoreError> in
                    do throws(StoreError) { return .success(try StoreSnapshotImage(store, times: times)) } catch { return .failure(error) }
                },
                { [weak self] result in self?.send(result, message) })
        }
    }

    private func send(_ result: Result<StoreSnapshotImage, StoreError>, _ message: Message) {
        guard !isStopped, let transport else { return }
        let needed = message.snapshot?.metadata.index ?? 0
        guard case .success(let image) = result, image.index >= needed, raft.term == message.term else {
            if case .failure(let error) = result { warn("cannot read the store for a snapshot", [("error", "\(error)")]) }
            return snapshotSent(to: message.to, ok: false)
        }
        var message = message
        message.snapshot = Snapshot(
            metadata: SnapshotMetadata(index: image.index, term: image.term, confState: image.conf), data: image.document)
        transport.sendSnapshot(message, database: image)
    }

    package func snapshotSent(to id: MemberID, ok: Bool) {
        transfersUnderWay -= 1
        transferGrace = loop.now + 30_000_000_000
        if ok { report("sent database snapshot", [("remote-peer-id", "\(id)")]) } else { raft.reportUnreachable(id) }
        raft.reportSnapshot(to: id, succeeded: ok)
        loop.iterateAgain()
    }

    // MARK: Receiving

    package func receivedSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase) {
        guard !isStopped, let snapshot = message.snapshot else { return }
        // A snapshot requested for a repair is obsolete once the member is running.
        if message.context == Self.repairMarker || !raft.isWellFormed(message) { return discard(database) }
        // Accept only one snapshot at a time. The leader notices that this one was not installed, and sends it again.
        if isInstalling || received != nil { return discard(database) }
        let kept: ReceivedSnapshotDatabase =
            switch database {
            case .image: .image(path: directory.snap.imagePath(snapshot.metadata.index))
            case .store: .store(directory: directory.receivedStore)
            }
        if kept != database {
            do throws(SystemError) {
                if case .store = kept { try FileSystem.removeFlatDirectory(kept.path) }
                try FileSystem.rename(database.path, to: kept.path)
                try FileSystem.syncDirectory(FileSystem.parent(of: kept.path))
                if case .fail(let errno) = Failpoint.snapshotKept.hit() { throw SystemError("keep", kept.path, code: errno) }
            } catch { return halt("cannot keep a received snapshot: \(error)") }
        }
        // Entries queued behind an incremental apply may change the membership. Apply them before the snapshot's newer member list.
        finishApplying()
        if isStopped { return }
        received = (snapshot.metadata.index, kept)
        raft.step(message)
        if raft.installing != snapshot.metadata.index {
            // The snapshot is of an earlier term, or contains nothing new.
            received = nil
            discard(kept)
        }
        loop.iterateAgain()
    }

    /// Deletes a received database. Errors are ignored, because the next start removes leftovers.
    private func discard(_ database: ReceivedSnapshotDatabase) {
        switch database {
        case .image(let path): FileSystem.removeBestEffort(path)
        case .store(let directory): bestEffort { try FileSystem.removeFlatDirectory(directory) }
        }
    }

    /// Called when Raft accepts a received snapshot. Records it in the WAL, and starts installing its store.
    func accept(_ snapshot: Snapshot) {
        let metadata = snapshot.metadata
        guard let (index, database) = received, index == metadata.index else {
            return halt("the snapshot at \(metadata.index) came without its database")
        }
        received = nil
        isInstalling = true
        let conf = metadata.confState.encoded
        report("applying snapshot", [("incoming-leader-snapshot-index", "\(metadata.index)")])
        do throws(LogError) {
            try saveReceived(
                SnapFile(data: snapshot.data, index: metadata.index, term: metadata.term, confState: conf))
        } catch { return halt("\(error)") }
        if case .fail(let errno) = Failpoint.snapshotMarked.hit() { return halt("\(SystemError("use", database.path, code: errno))") }
        guard case .image(let path) = database else {
            // Deferred to the next loop iteration, because Raft is still processing this one.
            loop.schedule(after: 0) { [weak self] in
                if let self, !isStopped { install(snapshot, database.path) }
            }
            return
        }
        let new = directory.store + ".new", sums = directory.storeHasChecksums
        transfers.run(
            loop,
            { () -> Result<Void, BoltImageImportError> in
                do throws(BoltImageImportError) {
                    try BoltImageImporter.load(path, into: new, sums: sums)
                    return .success(())
                } catch { return .failure(error) }
            },
            { [weak self] result in
                guard let self, !isStopped else { return }
                if case .failure(let error) = result { return halt("cannot restore the received snapshot: \(error)") }
                install(snapshot, new)
                discard(database)
            })
    }

    private func install(_ snapshot: Snapshot, _ new: String) {
        let known = state.kv.currentRevision
        state.kv.retractIndex()
        state.kv.releaseView()
        store.cancelDefragmentation()
        store.waitUntilCommitted()
        let opened: LMDBStore
        do {
            try StoreSwap.swap(new: new, current: directory.store)
            storeGeneration += 1
            opened = try openStore(storeGeneration)
            try core.install(makeState(opened), snapshot)
        } catch { return halt("cannot restore the received snapshot: \(error)") }
        store = opened
        observeDiskDurations()
        setClock()
        let waiting = core.batches.takeWaiters()
        for waiter in compactionWaiters { respond(waiter.reply, .failure(EtcdError.timeout)) }
        compactionWaiters = []
        do throws(SystemError) { try StoreSwap.removeOld(directory.store) } catch {
            warn("cannot remove the replaced store", [("error", "\(error)")])
        }
        isInstalling = false
        submitBatch(force: true)
        isMembershipDirty = true
        syncPeers()
        hub.storeReplaced(known: known, by: state.kv)
        quotas.reload(state.kv)
        if state.membership.removed.contains(identity.member) {
            onRemoved("the member has been permanently removed from the cluster")
        }
        onAlarmsChanged()
        onPermissionsChanged()
        for body in waiting { body() }
        runConfirmedReads()
        report("applied snapshot", [("current-applied-index", "\(state.appliedIndex)")])
        loop.iterateAgain()
    }
}

/// Replaces the current store with one that was built beside it. At every moment one of the two stores, or the image, is complete.
enum StoreSwap {
    static func swap(new: String, current: String) throws(SystemError) {
        try removeOld(current)
        if try FileSystem.entryExists(current) { try FileSystem.rename(current, to: current + ".old") }
        try FileSystem.rename(new, to: current, .snapshotSwap)
        try FileSystem.syncDirectory(FileSystem.parent(of: current))
    }

    /// Restores the old store after a crash between the two renames. The caller then checks for a pending replacement.
    static func recover(_ current: String) throws(SystemError) {
        guard try !FileSystem.entryExists(current), try FileSystem.entryExists(current + ".old") else { return }
        try FileSystem.rename(current + ".old", to: current)
        try FileSystem.syncDirectory(FileSystem.parent(of: current))
    }

    static func removeOld(_ current: String) throws(SystemError) { try FileSystem.removeFlatDirectory(current + ".old") }
}
