// A member's data directory, locked by this process: the disk of the server's replica.

import Compatibility
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import RaftTransport
import Replica
import StateMachine
import Telemetry
import WAL

// Sendable: workers call only the methods that work on paths. The lock, the watermark files and `damage` are changed on the main thread.
final class LockedDataDirectory: ReplicaDisk, @unchecked Sendable {
    let directory: DataDirectory
    let lock: DirectoryLock
    /// True if the directory contained no WAL when it was locked.
    let isNew: Bool
    /// Receives the damage that reads find. Set before the store is opened.
    var damage = DamageReporter()
    /// The store's memory map starts at twice the quota, because it cannot grow while a snapshot is being read.
    private let mapBytes: Int
    private let currentFormat: Mutex<DataFormat>
    private let logOptions: LogOptions
    private let warn: @Sendable (String) -> Void
    private let watermarkFiles: [WatermarkFile: UnsyncedNumberFile]

    init(
        _ root: String, wal: String?, logOptions: LogOptions = LogOptions(), quotaBytes: Int? = 0, ackWatermarkFile: String = "",
        warn: @escaping @Sendable (String) -> Void = { _ in }
    ) throws {
        (self.logOptions, self.warn) = (logOptions, warn)
        let gibibytes = min((quotaBytes ?? .max) >> 30, 64)
        mapBytes = 2 * gibibytes << 30
        directory = DataDirectory(root, wal: wal)
        lock = try directory.prepare()
        watermarkFiles = [.own: ackWatermarkFile, .peers: directory.peerWatermarksFile].compactMapValues {
            $0.isEmpty ? nil : UnsyncedNumberFile($0)
        }
        currentFormat = Mutex(try directory.storeFormat())
        isNew = try !DiskLog.exists(directory.wal)
        // Undo a swap that a crash has interrupted between its two renames.
        guard try !FileSystem.entryExists(directory.store), try FileSystem.entryExists(oldStore) else { return }
        try FileSystem.rename(oldStore, to: directory.store)
        try FileSystem.syncDirectory(FileSystem.parent(of: directory.store))
    }

    var format: DataFormat { currentFormat.withLock { $0 } }

    /// Gives a new member the format of its cluster, so that an upgrade that is not finalized can still be rolled back.
    func adopt(_ format: DataFormat) throws {
        invariant(isNew, "the format of existing data is lowered")
        guard format != self.format else { return }
        try directory.claim(as: format)
        currentFormat.withLock { $0 = format }
    }

    func raiseFormat(to wanted: Int, of store: LMDBStore) throws(DataDirectoryError) {
        try directory.raiseFormat(to: wanted, by: ReleaseVersion.covey)
        let raised = try directory.storeFormat()
        currentFormat.withLock { $0 = raised }
        if raised >= .compression { store.enableCompression() }
    }

    private var oldStore: String { directory.store + ".old" }
    private var newStore: String { directory.store + ".new" }

    func create(_ identity: WALMemberIdentity, founders: [MemberRecord] = [], level: CompatibilityVersion = .standard) throws {
        try DiskLog.create(directory.wal, firstSegment: WALEncoder.newMemberSegment(identity, founders: founders, level: level), logOptions)
    }

    /// Must be called before a replica opens the directory.
    func prepare() throws {
        if lock.mayHaveStaleCache, case let kept = try directory.evictPageCache(), let first = kept.first {
            warn("\(kept.count) files could not be evicted from the page cache, for example \(first)")
        }
        try LMDBStore.removeUnfinishedCopy(directory.store)
        // After `covey release finalize` has raised the format of an older directory, its store is copied once to add checksums.
        guard format >= .checksums, hasStore, LMDBStore.lacksChecksums(directory.store) else { return }
        do {
            try FileSystem.removeFlatDirectory(newStore)
            try StoreCopy.write(directory.store, to: newStore, format: format)
            try replaceStore(with: .store(directory: newStore))
            warn("added checksums to the store's records")
        } catch { warn("failed to add checksums to the store's records; retrying at the next start: \(error)") }
    }

    // MARK: Log and store

    func openLog(onSync: @escaping @Sendable (DiskCompletion) -> Void) throws -> OpenedLog {
        let (log, recovered, snapshot, broken) = try DiskLog.open(directory.wal, newestOf: directory.snap, logOptions) { onSync(($0, $1)) }
        for file in broken { warn("a snapshot file is not used: \(file)") }
        if let repair = recovered.repair { warn("\(repair)") }
        return (log, recovered.identity, snapshot, recovered.state, recovered.entries)
    }

    var hasStore: Bool { FileSystem.mayExist(directory.store) }
    func createStore() throws { try LMDBStore.create(directory.store, format: format) }

    func openStore(onCommit: @escaping @Sendable (DiskCompletion) -> Void) throws -> any ReplicaStore {
        var options = StoreOptions()
        options.damage = damage
        options.mapBytes = max(options.mapBytes, mapBytes)
        let store = try LMDBStore.open(directory.store, options) { onCommit(($0, $1)) }
        try LMDBStore.checkFreeListAndTables(directory.store)
        if format >= .compression { store.enableCompression() }
        return store
    }

    func close(_ store: any ReplicaStore, _ state: StateMachine) throws {
        if let failure = store.lmdb.failure { throw failure }
        defer { lock.recordCleanShutdown() }
        state.batchCommitted(store.committedBatch)
        guard state.kv.isIndexWorthSaving, !state.hasBatch else { return }
        // Save the index only if at least as much disk space as it needs stays free afterwards.
        guard let free = DiskSpace.freeBytes(directory.store), free >= 2 * UInt64(state.kv.indexAllocatedBytes) else { return }
        try store.lmdb.saveIndex(state.saveIndex)
    }

    // MARK: Snapshots

    func save(_ file: SnapFile) throws -> (encoding: UInt64, writing: UInt64) { try directory.snap.save(file) }
    func removeOldSnapFiles() throws { try directory.snap.purge() }
    func removeLeftovers() throws { try directory.removeLeftovers() }

    func keep(_ database: ReceivedSnapshotDatabase, index: LogIndex) throws -> ReceivedSnapshotDatabase {
        let kept: ReceivedSnapshotDatabase =
            if case .image = database { .image(path: directory.snap.imagePath(index)) } else { .store(directory: directory.receivedStore) }
        guard kept != database else { return kept }
        if case .store = kept { try FileSystem.removeFlatDirectory(kept.path) }
        try FileSystem.rename(database.path, to: kept.path)
        try FileSystem.syncDirectory(FileSystem.parent(of: kept.path))
        if case .fail(let code) = Failpoint.snapshotKept.hit() { throw SystemError("keep", kept.path, code: code) }
        return kept
    }

    func receivedDatabase(at index: LogIndex) throws -> ReceivedSnapshotDatabase? {
        let (image, store) = (directory.snap.imagePath(index), directory.receivedStore)
        if FileSystem.mayExist(image) {
            warn("restoring the store from the received snapshot \(image)")
            return .image(path: image)
        }
        guard FileSystem.mayExist(store), try StateMachine.appliedIndex(in: LMDBStore.open(store).view()) == index else { return nil }
        warn("replacing the store with the one received in a snapshot")
        return .store(directory: store)
    }

    /// At every moment one of the two stores, or the image, is complete.
    func replaceStore(with database: ReceivedSnapshotDatabase) throws {
        if case .image(let path) = database {
            try BoltImageImporter.load(path, into: newStore, format: format)
            return try replaceStore(with: .store(directory: newStore))
        }
        try FileSystem.removeFlatDirectory(oldStore)
        if try FileSystem.entryExists(directory.store) { try FileSystem.rename(directory.store, to: oldStore) }
        try FileSystem.rename(database.path, to: directory.store, .snapshotSwap)
        try FileSystem.syncDirectory(FileSystem.parent(of: directory.store))
        do { try FileSystem.removeFlatDirectory(oldStore) } catch { warn("cannot remove the replaced store: \(error)") }
    }

    /// Errors are ignored, because the next start removes leftovers.
    func discard(_ database: ReceivedSnapshotDatabase) {
        switch database {
        case .image(let path): FileSystem.removeBestEffort(path)
        case .store(let path): bestEffort { try FileSystem.removeFlatDirectory(path) }
        }
    }

    // MARK: Fencing

    /// The file exists only after data loss was detected, so an unparsable one must not let the member vote again.
    func readFence() throws -> Term? {
        try FileSystem.readIfExists(directory.fencingFile).map {
            Term(String(decoding: $0.prefix { $0 != 0x0a }, as: UTF8.self)) ?? .max - 1
        }
    }

    func writeFence(_ term: Term?) throws {
        guard let term else { return try FileSystem.remove(directory.fencingFile) }
        try FileSystem.replace(directory.fencingFile, with: Bytes("\(term)\n".utf8))
    }

    func read(_ file: WatermarkFile) throws -> [[UInt64]] { try watermarkFiles[file]?.read() ?? [] }
    func write(_ file: WatermarkFile, _ lines: [[UInt64]]) throws { try watermarkFiles[file]?.write(lines) }
}

extension DiskLog: ReplicaLog {
    package func releaseSegments(upTo index: LogIndex) { release(upTo: index) }
}

extension LMDBStore: ReplicaStore {
    // Sendable: it is created on one worker, and then read by one thread at a time.
    private final class Image: StoreImage, @unchecked Sendable {
        private let stream: SnapshotFileStream

        init(_ stream: SnapshotFileStream) { self.stream = stream }

        var view: any StoreView { stream.view }
        var byteCount: Int { stream.imageBytes }
        var trees: [BoltBucketPageRange]? { stream.trees }
        func next(_ bytesMax: Int) -> Bytes? { stream.next(bytesMax) }
    }

    package func image(digest: Bool) throws -> any StoreImage { Image(try snapshot(digest: digest)) }
    package func startDefragmentation(_ done: @escaping @Sendable ((any Error)?) -> Void) { defragment { done($0) } }
}

extension ReplicaStore {
    var lmdb: LMDBStore {
        guard let store = self as? LMDBStore else { unreachable("the server's store is LMDB") }
        return store
    }
}

extension ReplicaLog {
    var disk: DiskLog {
        guard let log = self as? DiskLog else { unreachable("the server's log is on a disk") }
        return log
    }
}

extension Replica {
    func recordDiskDurations(in families: ServerMetrics) {
        recordDurations(in: families)
        let (writes, syncs) = (families.disk.walWriteDurationSeconds, families.disk.walFsyncDurationSeconds)
        wal.log.disk.observe(DiskLog.LatencyObserver(write: { writes.observe(nanoseconds: $0) }, sync: { syncs.observe(nanoseconds: $0) }))
        // A commit of LMDB only writes pages and syncs. Unlike bbolt, it has nothing to rebalance or spill.
        let commits = [families.disk.backendCommitDurationSeconds, families.debugging.diskBackendCommitWriteDurationSeconds]
        let record: @Sendable (UInt64) -> Void = { for histogram in commits { histogram.observe(nanoseconds: $0) } }
        store.lmdb.observeCommits(record)
        observe { [unowned self] in if case .storeReplaced = $0 { store.lmdb.observeCommits(record) } }
    }
}
