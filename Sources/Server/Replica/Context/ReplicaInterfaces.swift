// What a replica needs from the outside, apart from its event loop. The server implements these protocols with files and sockets, and the
// simulator in memory.

import Compatibility
import Formats
import MVCC
import Primitives
import Raft
import RaftTransport
import StateMachine

/// The write-ahead log. `DiskLog` documents the methods.
package protocol ReplicaLog: AnyObject {
    var directory: String { get }
    var writtenBytes: Int { get }
    var isBacklogged: Bool { get }
    var isSyncing: Bool { get }
    func append(term: Term, index: LogIndex, kind: UInt64, data: Bytes?)
    func append(_ snapshot: WALSnapshotRecord)
    func set(_ state: WALHardState)
    func sync() throws
    func syncInBackground(ticket: UInt64)
    func releaseSegments(upTo index: LogIndex)
    func firstIndex(holding bytes: Int) -> LogIndex
    func prepare(_ scan: WALEntryScan) -> @Sendable () throws -> WALEntryScan
}

/// The backend store. `LMDBStore` documents the methods.
package protocol ReplicaStore: OrderedStore, Sendable {
    var pinnedBytes: Int { get }
    var savedBytes: Int { get }
    var waitingBytes: Int { get }
    var isBacklogged: Bool { get }
    func viewAfterGrowth() -> any StoreView
    func viewUnlessGrowing() -> (any StoreView)?
    func free(_ memory: consuming BuffersToFree)
    func waitUntilCommitted()
    func startDefragmentation(_ done: @escaping @Sendable ((any Error)?) -> Void)
    func cancelDefragmentation()
    func revisions(from: Bytes, to: Bytes, bytesMax: Int) throws -> Bytes?
    /// Everything that is committed, as a snapshot file. This blocks, so it is called on a worker.
    func image(digest: Bool) throws -> any StoreImage
}

package protocol StoreImage: SnapshotDatabaseSource {
    /// The state that the image contains.
    var view: any StoreView { get }
}

/// The completion of a WAL sync, with its ticket, or of a store commit, with its batch number.
package typealias DiskCompletion = (number: UInt64, error: (any Error)?)

/// A log that was replayed from its newest usable snapshot.
package typealias OpenedLog = (
    log: any ReplicaLog, identity: WALMemberIdentity, snapshot: SnapFile?, hardState: WALHardState?, entries: [WALEntry]
)

package enum WatermarkFile { case own, peers }

/// A member's data directory. Its methods block, and workers call them too.
package protocol ReplicaDisk: Sendable {
    func openLog(onSync: @escaping @Sendable (DiskCompletion) -> Void) throws -> OpenedLog

    var hasStore: Bool { get }
    func createStore() throws
    func openStore(onCommit: @escaping @Sendable (DiskCompletion) -> Void) throws -> any ReplicaStore
    /// Called at a clean shutdown, when the store has committed all of `state`.
    func close(_ store: any ReplicaStore, _ state: StateMachine) throws

    /// Writes a `.snap` file durably. Returns how many nanoseconds that took.
    func save(_ file: SnapFile) throws -> (encoding: UInt64, writing: UInt64)
    func removeOldSnapFiles() throws

    /// Moves a received database to where `receivedDatabase` finds it after a crash.
    func keep(_ database: ReceivedSnapshotDatabase, index: LogIndex) throws -> ReceivedSnapshotDatabase
    func receivedDatabase(at index: LogIndex) throws -> ReceivedSnapshotDatabase?
    /// An open store can still be read afterwards, but must not be written.
    func replaceStore(with database: ReceivedSnapshotDatabase) throws
    func discard(_ database: ReceivedSnapshotDatabase)
    /// Removes what interrupted transfers have left behind.
    func removeLeftovers() throws

    /// The term after which the member is fenced; nil if it is not.
    func readFence() throws -> Term?
    func writeFence(_ term: Term?) throws
    func read(_ file: WatermarkFile) throws -> [[UInt64]]
    func write(_ file: WatermarkFile, _ lines: [[UInt64]]) throws
}

/// The connections to the other members. `PeerTransport` documents the methods.
package protocol ReplicaTransport: AnyObject {
    var isReceivingSnapshot: Bool { get }
    func setPeer(_ id: MemberID, urls: [String])
    func removePeer(_ id: MemberID)
    func activeSince(_ id: MemberID) -> UInt64?
    func queuedBytes(to id: MemberID) -> Int
    var etcdPeerVersions: [ClusterVersion] { get }
    func send(_ messages: [Message])
    func sendSnapshot(_ message: Message, database: any SnapshotDatabaseSource)
    func cancelSnapshots(_ reason: String)
    func fetch(_ request: PeerRequest, _ done: @escaping (PeerResult) -> Void)
    func flush()
    func stop()
}

extension PeerTransport: ReplicaTransport {
    package var isReceivingSnapshot: Bool { !snapshotsUnderWay.isEmpty }
}
