// Opens a member's log and store, and checks that they agree. If the log is ahead, the replica applies the missing entries once it knows
// that they are committed.

import Advice
import Compatibility
import Formats
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine

package enum BootError: Error, CustomStringConvertible {
    case refused(String)
    /// The data belongs to another member; the text says what to do.
    case wrongMember(String)
    /// Acknowledged data is missing, and no other member can supply it.
    case dataLoss(String)

    package var description: String {
        switch self {
        case .refused(let reason), .wrongMember(let reason), .dataLoss(let reason): reason
        }
    }
}

package struct RecoveredStorage {
    let loader: StateLoader
    let syncs: LoopCallback<DiskCompletion>
    let log: any ReplicaLog
    let store: any ReplicaStore
    let state: StateMachine
    let fencedAfter: Term?
    let peerWatermarks: [MemberID: AckWatermark]
    private(set) var restart = RaftNode.InitialState()

    package init(
        _ disk: any ReplicaDisk, loop: EventLoop, hasher: any PasswordHasher, signer: (any TokenSigner)? = nil,
        owner: DataOwnershipCheck? = nil, forcesNewCluster: Bool = false, configure: (inout StateMachine.Settings) -> Void = { _ in }
    ) throws {
        syncs = LoopCallback(loop)
        let opened = try disk.openLog { [syncs] in syncs($0) }
        var settings = StateMachine.Settings(member: opened.identity.member, cluster: opened.identity.cluster)
        configure(&settings)
        log = opened.log
        loader = StateLoader(disk: disk, settings: settings, hasher: hasher, signer: signer, commits: LoopCallback(loop))
        (store, state) = try Self.load(loader, from: opened.snapshot)
        if let objection = owner?.mismatch(opened.identity, state.membership) { throw BootError.wrongMember(objection) }
        try disk.removeLeftovers()
        if let cluster = state.membership.version, cluster.release > settings.serverVersion.release {
            throw BootError.refused("\(HaltReason.clusterVersionAboveOwn(cluster: cluster, own: settings.serverVersion))")
        }
        // An unreadable file stops the start, because it may hold the only evidence that data was rolled back.
        fencedAfter = try disk.readFence()
        peerWatermarks = try AckWatermarkStore.readPeers(disk)
        try restoreRaft(from: opened)
        if forcesNewCluster {
            try forceNewCluster()
            return
        }
        restart.fencedAfter = fencedAfter
        restart.ackWatermark = try AckWatermarkStore.readOwn(disk, opened.identity)
    }

    /// Opens the store or, after a crash during snapshot installation, the received one that was about to replace it.
    private static func load(_ loader: StateLoader, from snapshot: SnapFile?) throws -> (any ReplicaStore, StateMachine) {
        let disk = loader.disk
        guard let snapshot, snapshot.index > 0 else {
            if !disk.hasStore { try disk.createStore() }
            return try loader.load()
        }
        var problem = "the store is missing"
        if disk.hasStore {
            let (store, state) = try loader.load()
            // The image may have become the store just before a crash. An etcd's list of members in it can be outdated.
            if state.appliedIndex == snapshot.index, case .image? = try disk.receivedDatabase(at: snapshot.index) {
                try adopt(snapshot, store, state)
            }
            if state.appliedIndex >= snapshot.index { return (store, state) }
            problem =
                "the store is at entry \(state.appliedIndex), before the snapshot at \(snapshot.index): it was replaced or rolled back"
        }
        guard let received = try disk.receivedDatabase(at: snapshot.index) else {
            throw BootError.refused("\(problem). Restore the member from a backup, or replace it. \(DataFormat.adviceAfterEtcd)")
        }
        try disk.replaceStore(with: received)
        let (store, state) = try loader.load()
        try adopt(snapshot, store, state)
        return (store, state)
    }

    private static func adopt(_ snapshot: SnapFile, _ store: any ReplicaStore, _ state: StateMachine) throws {
        try state.adopt(snapshotDocument: snapshot.data ?? [], index: snapshot.index, term: snapshot.term)
        // The image is removed next, so the store must have the snapshot's index and members by then.
        let batch = state.takeBatch()
        store.submit(batch)
        store.waitUntilCommitted()
        guard store.committedBatch == batch.number else { throw BootError.refused("cannot write to the store of the received snapshot") }
    }

    private mutating func restoreRaft(from opened: OpenedLog) throws(BootError) {
        (restart.snapshotIndex, restart.snapshotTerm) = (opened.snapshot?.index ?? 0, opened.snapshot?.term ?? 0)
        invariant(state.appliedIndex >= restart.snapshotIndex, "the log begins after the store's last entry")
        restart.entries = opened.entries.map { Entry($0) }
        // Later membership changes are in the log, and are applied again.
        (restart.applied, restart.confState) = (state.appliedIndex, Raft.ConfState(state.membership))
        // The WAL's commit index may be stale, because it is not synced on its own. Everything that was applied must have been committed.
        let hard = opened.hardState ?? WALHardState(term: restart.snapshotTerm)
        restart.hardState = Raft.HardState(term: hard.term, vote: hard.vote, commit: max(hard.commit, state.appliedIndex))
        let last = restart.snapshotIndex + LogIndex(restart.entries.count)
        guard restart.hardState.commit <= last else {
            throw .dataLoss(
                "\(log.directory) ends at entry \(last), but entry \(restart.hardState.commit) was committed: "
                    + "the log was restored without the rest of the data, or its disk lost writes. Nothing was changed. Restore the whole "
                    + "directory, or let the member fetch all data from the others: \(Remedy.rebuild(host: "HOST")), or remove it "
                    + "and add it again with an empty directory")
        }
        guard hard.term <= RaftNode.counterMax else {
            throw .dataLoss(
                "\(log.directory) has the impossible term \(hard.term), which an earlier release took from a malformed "
                    + "message. Rebuild the member (\(Remedy.rebuild(host: "HOST"))), or restore the cluster from a backup")
        }
    }

    /// --force-new-cluster: turns one survivor of a cluster without a quorum into a cluster of its own, with its whole log. This
    /// deliberately discards the ack watermark and any fence.
    private mutating func forceNewCluster() throws {
        var known = Set(state.membership.members.map(\.id))
        var isLearner = state.membership[state.settings.member]?.isLearner ?? false
        var ownRemovals: [LogIndex] = []
        for entry in restart.entries where entry.kind == .confChange && entry.index > state.appliedIndex {
            guard let change = try? RaftPB.ConfChange(decoding: entry.data ?? []) else { continue }
            if change.type == .confChangeRemoveNode, MemberID(change.nodeId) == state.settings.member {
                ownRemovals.append(entry.index)
                continue
            }
            if change.type == .confChangeAddNode, MemberID(change.nodeId) == state.settings.member { isLearner = false }
            if change.type == .confChangeRemoveNode { known.remove(MemberID(change.nodeId)) } else { known.insert(MemberID(change.nodeId)) }
        }
        let isRemoved = state.membership.removed.contains(state.settings.member) || ownRemovals.contains { $0 <= restart.hardState.commit }
        guard !isLearner, !isRemoved else {
            throw BootError.refused(
                "--force-new-cluster needs a voter, and this member \(isRemoved ? "was removed" : "is a learner"). Nothing was changed. "
                    + "Use a voter's data, or export this member's as a snapshot file, and restore that")
        }
        let rewritten = blank(ownRemovals)
        let own = MemberRecord(id: state.settings.member, peerURLs: ["http://localhost:2380"])
        let appended = Bootstrap.forceNewCluster(
            &restart, self: own.id, known: known.sorted(),
            addSelf: { RaftPB.ConfChange(type: .confChangeAddNode, nodeId: own.id.rawValue, context: own.additionContext).encoded() },
            remove: { RaftPB.ConfChange(type: .confChangeRemoveNode, nodeId: $0.rawValue).encoded() })
        for entry in rewritten + appended {
            log.append(term: entry.term, index: entry.index, kind: UInt64(entry.kind.rawValue), data: entry.data)
        }
        log.set(WALHardState(term: restart.hardState.term, vote: restart.hardState.vote, commit: restart.hardState.commit))
        try log.sync()
    }

    /// Empties these uncommitted entries, and returns the log from the first one on. It gets a new term, as entries that replace others do.
    private mutating func blank(_ indexes: [LogIndex]) -> [Entry] {
        guard let first = restart.entries.firstIndex(where: { indexes.contains($0.index) }) else { return [] }
        let term = max(restart.hardState.term, restart.entries.last?.term ?? 0) + 1
        let rewritten = restart.entries[first...].map { old in
            let isKept = !indexes.contains(old.index)
            return Entry(term: term, index: old.index, kind: isKept ? old.kind : .normal, data: isKept ? old.data : nil)
        }
        restart.entries[first...] = rewritten[...]
        return rewritten
    }
}
