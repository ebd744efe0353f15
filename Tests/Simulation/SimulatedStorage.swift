// A process's access to its simulated disk. Before each write the power may fail, or the disk may return an error.
//
// The simulation has one thread, so the types here are `Sendable` only to satisfy the replica's protocols.

import Formats
import MVCC
import Primitives
import Raft
import RaftTransport
import Replica
import StateMachine

struct SimulatedDiskError: Error {}

final class SimulatedStorage: ReplicaDisk, @unchecked Sendable {
    let process: SimulatedProcess
    let host: SimulatedHost
    let world: SimulatedCluster
    private(set) var hasFailed = false
    private weak var log: SimulatedLog?

    init(_ process: SimulatedProcess) { (self.process, host, world) = (process, process.host, process.world) }

    /// Performs a durable write. Rare kinds of writes fail more often than the WAL's and the store's.
    func change(failsOneIn: Int = 60, _ write: (inout SimulatedDisk) -> Void) throws {
        if process.isAlive, world.plan.writesFail, world.isFaulty, world.random.chance(1, in: failsOneIn) {
            if process.replica == nil || world.random.chance(3, in: 4) { world.crash(host) } else { hasFailed = true }
        }
        guard process.isAlive, !hasFailed else { throw SimulatedDiskError() }
        write(&host.disk)
    }

    func duration(atMost usual: Microseconds, on disk: DiskCondition) -> Microseconds {
        let isSlow = world.isFaulty && (host.isDiskSlow || world.random.chance(1, in: world.plan.slowSyncOneIn))
        return world.draw(50...usual) + (isSlow ? world.draw(0...300_000) : 0) + disk.delay + max(0, disk.hungUntil - process.now)
    }

    func losePower() {
        log?.tearWrite()
        guard let store = host.disk.store else { return }
        store.commit(world.draw(0...store.waitingBatches))
        host.disk.store = store.crashed()
    }

    /// Replays the WAL from the newest `.snap` file that has a record in it.
    func openLog(onSync: @escaping @Sendable (DiskCompletion) -> Void) throws -> OpenedLog {
        let segment = host.disk.wal + Bytes(repeating: 0, count: 4_096 - host.disk.wal.count % 512)
        for file in host.disk.snapFiles.reversed() + [nil] where file?.index ?? 0 >= host.disk.releasedThrough {
            var replay = WALReplay(from: WALSnapshotRecord(index: file?.index ?? 0, term: file?.term ?? 0))
            do throws(LogDamage) {
                try replay.read(segment, file: "wal", isLast: true)
                try replay.finish()
            } catch {
                if case .snapshotNotFound = error.kind { continue } else { throw error }
            }
            if replay.end == .torn { world.summary.count(.tornWrites) }
            var (state, entries) = (replay.state, replay.entries)
            if world.breakage == .forgetsVote { state?.vote = .none }
            if world.breakage == .losesSyncedEntry, entries.last?.index ?? 0 > state?.commit ?? 0 { entries.removeLast() }
            try change { disk in
                (disk.wal, disk.durable) = (Bytes(segment.prefix(replay.validEnd)), .init(term: state?.term ?? 0))
                disk.durable.addSnapshot(replay.start.index, replay.start.term)
                for entry in entries { disk.durable.addEntry(entry.index, entry.term) }
            }
            let opened = SimulatedLog(self, WALEncoder(continuing: replay.checksum ?? 0), onSync)
            log = opened
            return (opened, replay.identity!, file, state, entries)
        }
        throw BootError.dataLoss("the WAL was released beyond the last usable snapshot")
    }

    var hasStore: Bool { host.disk.store != nil }
    func createStore() throws { try change { $0.store = InMemoryStore() } }

    func openStore(onCommit: @escaping @Sendable (DiskCompletion) -> Void) throws -> any ReplicaStore {
        try change { $0.store = $0.store?.crashed() }
        return SimulatedStore(self, host.disk.store!, onCommit)
    }

    func close(_ store: any ReplicaStore, _ state: StateMachine) throws {
        state.batchCommitted(store.committedBatch)
        try change { if !state.hasBatch { $0.store?.saveIndex(state.saveIndex) } }
    }

    func save(_ file: SnapFile) throws -> (encoding: UInt64, writing: UInt64) {
        try change { $0.snapFiles = ($0.snapFiles.filter { $0.index != file.index } + [file]).sorted { $0.index < $1.index } }
        return (0, 0)
    }

    func removeOldSnapFiles() throws { try change { $0.snapFiles = $0.snapFiles.suffix(5) } }
    func removeLeftovers() throws { try change { $0.databases = [:] } }
    func discard(_ database: ReceivedSnapshotDatabase) { if process.isAlive { host.disk.databases[database.path] = nil } }

    func keep(_ database: ReceivedSnapshotDatabase, index: LogIndex) throws -> ReceivedSnapshotDatabase {
        let kept: ReceivedSnapshotDatabase =
            if case .image = database { .image(path: "\(index).db") } else { .store(directory: "received") }
        try change { $0.databases[kept.path] = $0.databases.removeValue(forKey: database.path) }
        return kept
    }

    func receivedDatabase(at index: LogIndex) -> ReceivedSnapshotDatabase? {
        [.image(path: "\(index).db"), .store(directory: "received")].first { database in
            host.disk.databases[database.path].map { StateMachine.appliedIndex(in: $0.view()) == index } ?? false
        }
    }

    func replaceStore(with database: ReceivedSnapshotDatabase) throws {
        try change(failsOneIn: 5) { disk in
            if world.breakage != .skipsInstall { (disk.store, disk.damage) = (disk.databases[database.path]!.crashed(), nil) }
            if case .store = database { disk.databases[database.path] = nil }
        }
    }

    func readFence() -> Term? { host.disk.fence }

    func writeFence(_ term: Term?) throws {
        try change { $0.fence = term }
        if term != nil, !host.isRolledBack { world.fail("\(host.id) fences itself, although its disk has lost nothing") }
        host.isRolledBack = term != nil
    }

    func read(_ file: WatermarkFile) -> [[UInt64]] { file == .own ? host.watermark : host.disk.peerWatermarks }

    func write(_ file: WatermarkFile, _ lines: [[UInt64]]) throws {
        guard process.isAlive else { throw SimulatedDiskError() }
        if file == .own { host.watermark = lines } else { host.disk.peerWatermarks = lines }
    }
}

/// Writes real WAL records. Flushes become durable in order, and a crash tears the one in progress.
final class SimulatedLog: ReplicaLog {
    private struct Flush {
        var bytes: Bytes = []
        var records: [(index: LogIndex, term: Term, isSnapshot: Bool)] = []
        var term: Term?
        var ticket: UInt64?
    }

    private static let marker = WALFlushMarker(0x5eed)

    let directory = "wal"
    private(set) var writtenBytes = 0
    private let storage: SimulatedStorage
    private let onSync: (DiskCompletion) -> Void
    private var encoder: WALEncoder
    private var open = Flush()
    private var queued: [Flush] = []

    init(_ storage: SimulatedStorage, _ encoder: WALEncoder, _ onSync: @escaping (DiskCompletion) -> Void) {
        (self.storage, self.encoder, self.onSync) = (storage, encoder, onSync)
    }

    var isSyncing: Bool { !queued.isEmpty }
    var isBacklogged: Bool { storage.world.isFaulty && queued.count > storage.world.plan.backlogMax }

    private var syncDuration: Microseconds { storage.duration(atMost: storage.world.plan.syncMax, on: storage.host.walDisk) }

    private func begin() {
        guard open.bytes.isEmpty else { return }
        open.bytes.reserveCapacity(512)
        WALEncoder.appendChecksum(encoder.checksum, to: &open.bytes)
        encoder.append(Self.marker, to: &open.bytes)
    }

    func append(term: Term, index: LogIndex, kind: UInt64, data: Bytes?) {
        begin()
        encoder.appendEntry(term: term, index: index, kind: kind, data: data, to: &open.bytes)
        open.records.append((index, term, false))
        guard storage.process.isAlive, let replica = storage.process.replica else { return }
        storage.world.oracle.appends([Entry(term: term, index: index, kind: .init(rawValue: UInt8(kind))!, data: data)], on: replica.raft)
    }

    func append(_ snapshot: WALSnapshotRecord) {
        begin()
        encoder.append(snapshot, to: &open.bytes)
        open.records.append((snapshot.index, snapshot.term, true))
    }

    func set(_ state: WALHardState) {
        begin()
        encoder.append(state, to: &open.bytes)
        open.term = state.term
        storage.process.checker?.checkCommit()
    }

    func sync() throws {
        queued.append(exchange(&open, with: Flush()))
        storage.process.spend(syncDuration)
        try write(queued.count)
    }

    func syncInBackground(ticket: UInt64) {
        open.ticket = ticket
        queued.append(exchange(&open, with: Flush()))
        if queued.count == 1 { scheduleWrite() }
    }

    private func scheduleWrite() {
        guard let ticket = queued.last?.ticket else { return }
        storage.process.inBackground(after: syncDuration) { [self] in
            // A sync on the replica's thread may have done the work.
            guard let last = queued.firstIndex(where: { $0.ticket == ticket }) else { return }
            do { try write(last + 1) } catch { return onSync((ticket, error)) }
            scheduleWrite()
        }
    }

    private func write(_ count: Int) throws {
        for _ in 0..<count {
            let flush = queued[0]
            // Only a write to several sectors can be torn.
            let odds = storage.host.disk.wal.count % 512 + flush.bytes.count > 512 ? 4 : 60
            try storage.change(failsOneIn: flush.records.contains(where: \.isSnapshot) ? odds : 40 * odds) { disk in
                disk.wal += flush.bytes
                disk.durable.term = flush.term ?? disk.durable.term
                for (index, term, isSnapshot) in flush.records {
                    if isSnapshot { disk.durable.addSnapshot(index, term) } else { disk.durable.addEntry(index, term) }
                }
            }
            writtenBytes += queued.removeFirst().bytes.count
            if let ticket = flush.ticket { onSync((ticket, nil)) }
        }
    }

    /// Each sector of the flush in progress reaches the disk, or does not.
    func tearWrite() {
        var isWritten = storage.world.random.chance(2, in: 3)
        for byte in queued.first?.bytes ?? [] {
            if storage.host.disk.wal.count % 512 == 0 { isWritten = storage.world.random.chance(1, in: 2) }
            storage.host.disk.wal.append(isWritten ? byte : 0)
        }
    }

    func releaseSegments(upTo index: LogIndex) { if storage.process.isAlive { storage.host.disk.releasedThrough = index } }

    /// The disk has room for a limited number of entries, so that some followers fall too far behind.
    func firstIndex(holding bytes: Int) -> LogIndex { LogIndex(max(0, storage.host.disk.durable.terms.count - min(200, bytes / 100))) }

    func prepare(_ scan: WALEntryScan) -> @Sendable () throws -> WALEntryScan {
        if storage.process.isAlive, scan.after < storage.host.disk.releasedThrough {
            storage.world.fail("\(storage.host.id) reads entries that it has released")
        }
        return { [storage] in
            let (world, disk) = (storage.world, storage.host.disk)
            if scan.after < disk.releasedThrough || world.isFaulty && world.random.chance(1, in: 100) { throw SimulatedDiskError() }
            var scan = scan
            do { try scan.scan(segment: 0, file: "wal", count: disk.wal.count) { Bytes(disk.wal[$0]) } } catch { world.fail("\(error)") }
            if !scan.isComplete { world.fail("the WAL of \(storage.host.id) lacks entries after \(scan.after)") }
            world.summary.count(.catchUpReads)
            return scan
        }
    }
}

/// Commits batches after a delay, independently of the WAL. It has no pages, so a defragmentation only takes time.
final class SimulatedStore: ReplicaStore, @unchecked Sendable {
    final class Image: StoreImage, @unchecked Sendable {
        let store: InMemoryStore

        init(_ store: InMemoryStore) { self.store = store }

        var view: any StoreView { store.view() }
        var byteCount: Int { store.usedBytes }
        func next(_ bytesMax: Int) -> Bytes? { unreachable("the simulated transport carries the store itself") }
    }

    private let storage: SimulatedStorage
    private let base: InMemoryStore
    private let onCommit: (DiskCompletion) -> Void
    private var defragmentation: (((any Error)?) -> Void)?
    private(set) var usedBytes = 0

    init(_ storage: SimulatedStorage, _ base: InMemoryStore, _ onCommit: @escaping (DiskCompletion) -> Void) {
        (self.storage, self.base, self.onCommit) = (storage, base, onCommit)
        base.holdsCommits = true
    }

    var committedBatch: UInt64 { base.committedBatch }
    var allocatedBytes: Int { usedBytes }
    var savedBytes: Int { 0 }
    var waitingBytes: Int { base.waitingBatches * 1_000 }
    var pinnedBytes: Int { storage.host.isOverQuota ? 1 << 40 : 0 }
    var isBacklogged: Bool { storage.world.isFaulty && base.waitingBatches > storage.world.plan.backlogMax }
    func view() -> any StoreView { base.view() }
    func viewAfterGrowth() -> any StoreView { view() }
    func viewUnlessGrowing() -> (any StoreView)? { view() }
    func savedIndex() -> SavedKeyIndexSource? { base.savedIndex() }
    func keepSavedIndex() -> Bool { base.keepSavedIndex() }
    func free(_ memory: consuming BuffersToFree) {}
    func image(digest: Bool) -> any StoreImage { Image(base.crashed(keepingIndex: false)) }
    func waitUntilCommitted() { commit(base.waitingBatches) }

    func revisions(from: Bytes, to: Bytes, bytesMax: Int) -> Bytes? {
        var record = Bytes()
        view().get(.key, from.rawSpan) { if let value = $0 { record = Bytes(value) } }
        return record
    }

    func submit(_ batch: StoreBatch) {
        checkCurrent()
        base.submit(batch)
        if storage.world.breakage == .snapshotsBeforeStored { onCommit((batch.number, nil)) }
        if base.waitingBatches == 1 { scheduleCommit() }
    }

    private func checkCurrent() {
        if storage.process.isAlive, storage.host.disk.store !== base { storage.world.fail("\(storage.host.id) writes to a replaced store") }
    }

    private func scheduleCommit() {
        storage.process.inBackground(after: storage.duration(atMost: storage.world.plan.storeSyncMax, on: storage.host.storeDisk)) {
            [self] in
            commit(storage.world.draw(min(1, base.waitingBatches)...base.waitingBatches))
            if base.waitingBatches > 0 { scheduleCommit() }
        }
    }

    private func commit(_ count: Int) {
        guard count > 0 else { return }
        do { try storage.change(failsOneIn: 1_000) { _ in base.commit(count) } } catch { return onCommit((0, error)) }
        usedBytes = base.usedBytes
        onCommit((base.committedBatch, nil))
    }

    func startDefragmentation(_ done: @escaping @Sendable ((any Error)?) -> Void) {
        defragmentation = done
        storage.process.inBackground(after: storage.world.draw(1_000...300_000)) { [self] in
            guard let done = defragmentation.take() else { return }
            // The copy takes the place of the store's file, which must not be that of a received store by now.
            checkCurrent()
            storage.world.summary.count(.defragmentations)
            done(nil)
        }
    }

    func cancelDefragmentation() { defragmentation.take()?(SimulatedDiskError()) }
}
