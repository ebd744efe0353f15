// Opens or creates a member. An empty directory becomes a member of a new or an existing cluster. If the WAL is ahead of the store, the
// member applies the missing entries once it knows that they are committed.

import CLI
import Compatibility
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

package enum BootError: Error, CustomStringConvertible {
    case directory(DataDirectoryError)
    case log(LogError)
    case store(StoreError)
    case restore(StoreLoadError)
    case image(BoltImageImportError)
    case document(SnapshotMembershipError)
    case disk(SystemError)
    case refused(String)
    /// The data belongs to another member; the text says what to do.
    case wrongMember(String)
    /// Acknowledged data is missing, and no other member can supply it.
    case dataLoss(String)

    package var description: String {
        switch self {
        case .directory(let error): "\(error)"
        case .log(let error): "\(error)"
        case .store(let error): "\(error)"
        case .restore(let error): "\(error)"
        case .image(let error): "\(error)"
        case .document(let error): "\(error)"
        case .disk(let error): "\(error)"
        case .refused(let reason), .wrongMember(let reason), .dataLoss(let reason): reason
        }
    }
}

/// The names and peer URLs of a new cluster, as given by --initial-cluster.
package struct BootstrapClusterConfiguration: Sendable {
    package var token: String
    package var members: [(name: String, peerURLs: [String])]
    package var ownName: String

    package init(token: String, members: [(name: String, peerURLs: [String])], ownName: String) {
        self.token = token
        self.members = members
        self.ownName = ownName
    }

    /// The ids, in the order of `members`.
    package var ids: [MemberID] { members.map { MemberID.atBootstrap(peerURLs: $0.peerURLs, token: token) } }
    package var clusterID: ClusterID { ClusterID(bootstrapMembers: ids) }
}

/// Everything a member needs to run, opened and consistent.
struct OpenedMemberStorage {
    var identity: WALMemberIdentity
    var directory: DataDirectory
    var lock: DirectoryLock
    var log: DiskLog
    var store: LMDBStore
    var state: StateMachine
    var restart: RaftNode.InitialState
    var fencedAfter: Term?
    var peerWatermarks: [MemberID: AckWatermark]
    var snapshotIndex: LogIndex
    var snapshotIndexes: [LogIndex]
    var makeState: (LMDBStore) throws(StoreLoadError) -> StateMachine
    var openStore: (_ generation: Int) throws(StoreError) -> LMDBStore
    /// The yield point shared by every state machine that `makeState` creates.
    var yieldPoint: YieldPoint
    var notes: [String]
}

/// The inputs for creating a state machine, which is recreated whenever a snapshot replaces the store.
package struct StateMachineDependencies {
    package var settings: (inout StateMachine.Settings) -> Void
    package var hasher: any PasswordHasher
    package var signer: (any TokenSigner)?

    package init(
        hasher: any PasswordHasher, signer: (any TokenSigner)?, settings: @escaping (inout StateMachine.Settings) -> Void
    ) {
        self.settings = settings
        self.hasher = hasher
        self.signer = signer
    }
}

/// The format version of the member's data directory.
package struct DataFormatVersions: Sendable, Equatable {
    /// The current format, and the newest one that this release can write.
    package var current: Int
    package var newest: Int

    package init(current: Int, newest: Int) { (self.current, self.newest) = (current, newest) }
}

/// A data directory that is locked by this process, but whose member has not been opened yet.
package struct LockedDataDirectory {
    package let directory: DataDirectory
    let lock: DirectoryLock
    let logOptions: LogOptions
    /// True if the directory contains no WAL yet.
    package let isNew: Bool

    package init(_ root: String, wal: String?, logOptions: LogOptions = LogOptions()) throws(BootError) {
        self.logOptions = logOptions
        directory = DataDirectory(root, wal: wal)
        do throws(DataDirectoryError) { lock = try directory.prepare() } catch { throw .directory(error) }
        do throws(SystemError) { try StoreSwap.recover(directory.store) } catch { throw .disk(error) }
        do throws(LogError) { isNew = try !DiskLog.exists(directory.wal) } catch { throw .log(error) }
    }

    package var permissionWarning: String? { directory.permissionWarning }
    package var snapshotDirectory: String { directory.snap.path }
    package var storePath: String { directory.store }

    /// Returns the format of the directory, after raising it if asked to.
    package func format(raisedTo wanted: Int?) throws(DataDirectoryError) -> DataFormatVersions {
        if let wanted { try directory.raiseFormat(to: wanted, by: ReleaseVersion.covey) }
        return DataFormatVersions(current: try directory.format(), newest: directory.newest)
    }

    /// Creates a member of a new cluster. Its log begins with one membership entry per member. All members with the same compatibility
    /// version, including etcd members, write exactly the same bytes.
    package func create(_ cluster: BootstrapClusterConfiguration, level: CompatibilityVersion = .standard) throws(BootError) {
        let ids = cluster.ids
        guard let own = cluster.members.firstIndex(where: { $0.name == cluster.ownName }) else {
            throw .refused("couldn't find local name \"\(cluster.ownName)\" in the initial cluster configuration")
        }
        var records: [WALEntry] = []
        for (number, i) in ids.indices.sorted(by: { ids[$0] < ids[$1] }).enumerated() {
            let member = MemberRecord(id: ids[i], peerURLs: cluster.members[i].peerURLs, name: cluster.members[i].name)
            var change = RaftPB.ConfChange()
            change.type = .confChangeAddNode
            change.nodeId = ids[i].rawValue
            change.context = member.additionContext
            var data = change.encoded()
            // Remove the ConfChange's `id` field, which is encoded first as two bytes: its tag and a zero.
            if level.omitsBootstrapID { data.removeFirst(2) }
            records.append(WALEntry(term: 1, index: LogIndex(number + 1), kind: 1, data: data))
        }
        try create(
            WALMemberIdentity(member: ids[own], cluster: cluster.clusterID), records,
            WALHardState(term: 1, vote: .none, commit: LogIndex(ids.count)))
    }

    /// Creates a member that joins an existing cluster. It only knows its identity, and gets everything else from the leader.
    package func create(joining identity: WALMemberIdentity) throws(BootError) { try create(identity, [], nil) }

    private func create(_ identity: WALMemberIdentity, _ entries: [WALEntry], _ state: WALHardState?) throws(BootError) {
        var encoder = WALEncoder()
        var head: Bytes = []
        WALEncoder.appendChecksum(0, to: &head)
        encoder.append(identity, to: &head)
        encoder.append(WALSnapshotRecord(), to: &head)
        for entry in entries { encoder.append(entry, to: &head) }
        if let state { encoder.append(state, to: &head) }
        do throws(LogError) { try DiskLog.create(directory.wal, firstSegment: head, logOptions) } catch { throw .log(error) }
    }
}

package enum MemberBoot {
    /// Opens the existing member in a directory.
    package static func open(
        _ boot: LockedDataDirectory, settings: ReplicaServer.Settings, parts: StateMachineDependencies, owner: DataOwnershipCheck? = nil,
        forceNewCluster: Bool = false, damage: DamageReporter = DamageReporter(), loop: EventLoop, note: (String) -> Void = { _ in }
    ) throws(BootError) -> ReplicaServer {
        let relay = DiskCompletionRelay()
        let opened = try open(boot, parts, owner, settings.ackWatermarkFile, forceNewCluster, damage, loop, relay)
        for text in opened.notes { note(text) }
        let member = ReplicaServer(opened: opened, loop: loop, settings: settings)
        relay.member = member
        return member
    }

    private static func open(
        _ boot: LockedDataDirectory, _ parts: StateMachineDependencies, _ owner: DataOwnershipCheck?, _ ackWatermarkFile: String,
        _ forceNewCluster: Bool,
        _ damage: DamageReporter, _ loop: EventLoop, _ relay: DiskCompletionRelay
    ) throws(BootError) -> OpenedMemberStorage {
        let directory = boot.directory
        var notes: [String] = []
        let log: DiskLog
        let recovered: RecoveredLog
        let snapshot: SnapFile?
        let snapshotIndexes: [LogIndex]
        let mailbox = loop.mailbox
        if boot.lock.mayHaveStaleCache {
            do throws(SystemError) {
                let kept = try directory.evictPageCache()
                if let first = kept.first {
                    notes.append("\(kept.count) files could not be evicted from the page cache, for example \(first)")
                }
            } catch { throw .disk(error) }
        }
        do throws(LogError) {
            let broken: [LogDamage]
            (log, recovered, snapshot, broken) = try DiskLog.open(
                directory.wal, newestOf: directory.snap, boot.logOptions
            ) { ticket, error in mailbox.post { relay.member?.logSynced(ticket, error) } }
            notes += broken.map { "a snapshot file is not used: \($0)" }
            if let repair = recovered.repair { notes.append("\(repair)") }
            snapshotIndexes = try directory.snap.names().map(\.index).reversed()
        } catch { throw .log(error) }
        let mark = snapshot.map { WALSnapshotRecord(index: $0.index, term: $0.term, confState: $0.confState) } ?? WALSnapshotRecord()

        var storeOptions = StoreOptions()
        storeOptions.damage = damage
        let openStore = { [storeOptions] (generation: Int) throws(StoreError) -> LMDBStore in
            try LMDBStore.open(directory.store, storeOptions) { number, error in
                mailbox.post { relay.member?.batchCommitted(number, generation: generation, error) }
            }
        }
        var ownSettings = StateMachine.Settings(member: recovered.identity.member, cluster: recovered.identity.cluster)
        parts.settings(&ownSettings)
        let stateSettings = ownSettings
        let yieldPoint = YieldPoint()
        let makeState = { (store: LMDBStore) throws(StoreLoadError) -> StateMachine in
            try StateMachine(store, settings: stateSettings, hasher: parts.hasher, signer: parts.signer, yieldPoint: yieldPoint)
        }
        do throws(StoreError) { try LMDBStore.removeUnfinishedCopy(directory.store) } catch { throw .store(error) }
        addChecksums(directory, &notes)
        let (store, state) = try openState(directory, snapshot, mark, openStore, makeState, &notes)
        if let objection = owner?.mismatch(recovered.identity, state.membership) { throw .wrongMember(objection) }
        do throws(SystemError) { try directory.removeLeftovers() } catch { throw .disk(error) }
        if let cluster = state.membership.version, cluster.release > stateSettings.serverVersion.release {
            throw .refused("\(HaltReason.clusterVersionAboveOwn(cluster: cluster, own: stateSettings.serverVersion))")
        }

        let entries = recovered.entries.map {
            Entry(term: $0.term, index: $0.index, kind: Entry.Kind(rawValue: UInt8(clamping: $0.kind)) ?? .normal, data: $0.data)
        }
        var restart = RaftNode.InitialState(
            mark: (mark.index, mark.term),
            hardState: recovered.state.map { HardState(term: $0.term, vote: $0.vote, commit: $0.commit) }, entries: entries, state)
        guard !restart.lacksCommitted else {
            throw .dataLoss(
                "\(directory.wal) ends at entry \(restart.lastIndex), but entry \(restart.hardState.commit) was committed: "
                    + "the log was restored without the rest of the data, or its disk lost writes. Nothing was changed. Restore the whole "
                    + "directory, or let the member fetch all data from the others: covey member rebuild, or remove it and add it "
                    + "again with an empty directory")
        }
        guard restart.hardState.term <= RaftNode.counterMax else {
            throw .dataLoss(
                "\(directory.wal) has the impossible term \(restart.hardState.term), which an earlier release took from a malformed "
                    + "message. Rebuild the member (covey member rebuild), or restore the cluster from a backup")
        }
        let fencedAfter = try AckWatermarkStore.readFence(directory)
        let peerWatermarks = try AckWatermarkStore.readPeers(directory)
        if forceNewCluster {
            // --force-new-cluster deliberately discards the ack watermark and any fence.
            try applyForceNewCluster(&restart, recovered.identity.member, state, log)
        } else {
            restart.ackWatermark = try AckWatermarkStore.read(ackWatermarkFile, recovered.identity)
            restart.fencedAfter = fencedAfter
        }
        return OpenedMemberStorage(
            identity: recovered.identity, directory: directory, lock: boot.lock, log: log, store: store, state: state,
            restart: restart, fencedAfter: fencedAfter, peerWatermarks: peerWatermarks, snapshotIndex: mark.index,
            snapshotIndexes: snapshotIndexes, makeState: makeState,
            openStore: openStore, yieldPoint: yieldPoint, notes: notes)
    }

    /// After `covey finalize` has raised the format of an older directory, its store is copied once to add checksums. The store stays
    /// unchanged until there is enough free space for the copy.
    private static func addChecksums(_ directory: DataDirectory, _ notes: inout [String]) {
        // Other problems with the store are reported when it is opened. It must be closed while it is copied.
        guard directory.storeHasChecksums, FileSystem.mayExist(directory.store), LMDBStore.lacksChecksums(directory.store) else { return }
        do {
            let new = directory.store + ".new"
            try FileSystem.removeFlatDirectory(new)
            try StoreCopy.write(directory.store, to: new, sums: true)
            try StoreSwap.swap(new: new, current: directory.store)
            try StoreSwap.removeOld(directory.store)
            notes.append("added checksums to the store's records")
        } catch { notes.append("failed to add checksums to the store's records; retrying at the next start: \(error)") }
    }

    /// Opens the store or, after a crash during snapshot installation, the received store that was about to replace it.
    private static func openState(
        _ directory: DataDirectory, _ snapshot: SnapFile?, _ mark: WALSnapshotRecord,
        _ openStore: (Int) throws(StoreError) -> LMDBStore, _ makeState: (LMDBStore) throws(StoreLoadError) -> StateMachine,
        _ notes: inout [String]
    ) throws(BootError) -> (LMDBStore, StateMachine) {
        let image = directory.snap.imagePath(mark.index)
        func hasReceived() throws(BootError) -> Bool {
            if FileSystem.mayExist(image) { return true }
            guard let index = try receivedIndex(directory) else { return false }
            return index >= mark.index
        }
        func open() throws(BootError) -> (LMDBStore, StateMachine) {
            let store: LMDBStore
            do throws(StoreError) {
                store = try openStore(0)
                try LMDBStore.checkFreeListAndTables(directory.store)
            } catch { throw .store(error) }
            do throws(StoreLoadError) { return (store, try makeState(store)) } catch { throw .restore(error) }
        }
        if FileSystem.mayExist(directory.store) {
            let opened = try open()
            if opened.1.appliedIndex >= mark.index { return opened }
            guard try hasReceived() else {
                throw .refused(
                    "the store is at entry \(opened.1.appliedIndex), before the snapshot at \(mark.index): "
                        + "it was replaced or rolled back. Restore the member from a backup, or replace it.")
            }
            opened.1.kv.releaseView()
        } else if mark.index == 0 {
            // A crash may have happened after the log was created and before the store was.
            do throws(StoreError) { try LMDBStore.create(directory.store, sums: directory.storeHasChecksums) } catch { throw .store(error) }
            return try open()
        }
        guard let snapshot, try hasReceived() else {
            throw .refused("\(directory.store) is missing; restore the member from a backup, or replace it")
        }
        var new = directory.receivedStore
        if FileSystem.mayExist(image) {
            new = directory.store + ".new"
            notes.append("restoring the store from the received snapshot \(image)")
            do throws(BoltImageImportError) {
                try BoltImageImporter.load(image, into: new, sums: directory.storeHasChecksums)
            } catch { throw .image(error) }
        } else {
            notes.append("replacing the store with the one received in a snapshot")
        }
        do throws(SystemError) {
            try StoreSwap.swap(new: new, current: directory.store)
            try StoreSwap.removeOld(directory.store)
        } catch { throw .disk(error) }
        let opened = try open()
        do throws(SnapshotMembershipError) {
            try opened.1.adopt(
                snapshotDocument: snapshot.data ?? [], index: snapshot.index, term: snapshot.term)
        } catch { throw .document(error) }
        return opened
    }

    /// The index of a store that was received with a snapshot; nil when there is none.
    private static func receivedIndex(_ directory: DataDirectory) throws(BootError) -> LogIndex? {
        guard FileSystem.mayExist(directory.receivedStore) else { return nil }
        do throws(StoreError) {
            let store = try LMDBStore.open(directory.receivedStore)
            return StateMachine.appliedIndex(in: store.view())
        } catch { throw .store(error) }
    }

    /// --force-new-cluster: turns one survivor of a cluster without a quorum into a cluster of its own, with its whole log.
    private static func applyForceNewCluster(
        _ restart: inout RaftNode.InitialState, _ own: MemberID, _ state: StateMachine, _ log: DiskLog
    ) throws(BootError) {
        var known = Set(state.membership.members.map(\.id))
        for entry in restart.entries where entry.kind == .confChange {
            let data = entry.data ?? []
            guard let change = try? RaftPB.ConfChange(decoding: data) else { continue }
            if change.type == .confChangeRemoveNode { known.remove(MemberID(change.nodeId)) } else { known.insert(MemberID(change.nodeId)) }
        }
        func encoded(_ type: RaftPB.ConfChangeType, _ id: MemberID, _ context: Bytes?) -> Bytes {
            var change = RaftPB.ConfChange()
            change.type = type
            change.nodeId = id.rawValue
            change.context = context
            return change.encoded()
        }
        let appended = Bootstrap.forceNewCluster(
            &restart, self: own, known: known.sorted(),
            addSelf: {
                encoded(.confChangeAddNode, own, MemberRecord(id: own, peerURLs: ["http://localhost:2380"]).additionContext)
            },
            remove: { encoded(.confChangeRemoveNode, $0, nil) })
        for entry in appended {
            log.append(term: entry.term, index: entry.index, kind: UInt64(entry.kind.rawValue), data: entry.data)
        }
        let hard = restart.hardState
        log.set(WALHardState(term: hard.term, vote: hard.vote, commit: hard.commit))
        do throws(LogError) { try log.sync() } catch { throw .log(error) }
    }
}

/// Forwards WAL and store completions to the member, which is created after them. None is lost, because nothing is written before the
/// member exists.
final class DiskCompletionRelay: @unchecked Sendable {
    // Set once on the main thread before the loop runs, and only read there afterwards.
    weak var member: ReplicaServer?
}
