// The multi-version key-value store of one member. The index of keys and revisions is in memory. The versions themselves are
// encoded KeyValue bytes in an OrderedStore. Revisions that are written but not yet durable are held in between.
//
//     put  ->  index (which revision)  +  batch (the bytes, once)  ->  takeBatch -> OrderedStore -> batchCommitted
//     read ->  index -> pending revisions, or a view of the OrderedStore -> bytes copied into the response
//
// One thread owns the store. It calls `releaseView` after each loop iteration, so that no view of the store stays open. It also decides
// when a batch is big or old enough, submits it, and reports when it is durable.
//
// Guarantees: a write transaction takes effect atomically, under one revision. Reads return what was written, durable or not. A restart
// restores the same index, revisions and hashes.
//
// The store runs write transactions itself. Its other parts do not refer back to it: `KeyIndex`, `RecordStore`, `Compactor`, `HashKVJob`
// and `StoreLoader`. Range builds on the store, Txn and Watch on Range, and Quota on Txn.

import Primitives

/// Why a request cannot be served.
package enum KeyValueError: Error, Equatable, Sendable {
    /// The requested revision was compacted.
    case compacted
    /// The requested revision is greater than the current one.
    case future
    /// A put with ignore_value or ignore_lease names a key that does not exist, or a transaction has an empty operation.
    case keyNotFound
    /// A put names a lease that does not exist.
    case leaseNotFound
    /// A large sorted range would exceed the memory budget that it shares with other sorted ranges in progress.
    case sortBudgetExceeded
}

package struct OperationCounts: Sendable {
    package var ranges: UInt64 = 0
    package var puts: UInt64 = 0
    /// The bytes of keys and values that were put.
    package var putBytes: UInt64 = 0
    package var deletes: UInt64 = 0
    /// The number of transactions with more than one operation.
    package var transactions: UInt64 = 0
    /// The number of revisions deleted by compactions.
    package var compacted: UInt64 = 0

    var sum: UInt64 { ranges + puts + deletes }
}

package final class KeyValueStore {
    /// One put or deletion made by the last write transaction. Use `withChange` to read its key and stored bytes.
    package struct Change: Sendable {
        package var revision: Revision
        package var isDelete: Bool
        /// Zero for a deletion.
        package var createRevision: Int64
        package var version: Int64
        package var lease: Int64
        var key: Range<Int>
        var stored: Range<Int>
        var batch: UInt64
    }

    /// The revision of the last transaction that changed something; 1 when there was none.
    package internal(set) var currentRevision: Int64 = 1
    /// Revisions below this one cannot be read; -1 before the first compaction.
    package var compactedRevision: Int64 { compactor.revision }

    /// The writes for the next commit. Callers add whatever must be committed atomically with them, such as the consistent index.
    package var batch: StoreBatch {
        _read { yield records.batch }
        _modify { yield &records.batch }
    }

    /// The changes of the current or last write transaction, in the order of execution.
    package internal(set) var changes: [Change] = []
    /// A very large `changes` array of an earlier transaction. `batchCommitted` returns it, so that another thread can free it.
    var changesToFree: [Change]?
    /// Whether `changes` includes keys that start with covey.io, which the member itself interprets.
    var changesCoveyKeys = false
    package internal(set) var isWriting = false
    /// Set while a long write transaction is suspended so that other requests can be served. Their reads do not see its changes.
    package var hidesUncommitted = false

    /// Whether each compaction computes and keeps the hash at its revision, so that members can compare hashes to detect corruption.
    /// Computing it reads all records up to that revision.
    package var remembersCompactionHashes = false
    /// See `CompatibilityVersion.omitsLeasesFromKeysOnly`.
    package var omitsLeasesFromKeysOnly = false
    package var rememberedHashes: [StoreHash] { compactor.hashes }

    package let diskStalls: DiskStallMeter
    /// The number of operations since the start, for metrics.
    package var operations = OperationCounts()
    /// Write statistics by key prefix.
    package var activity = PrefixWriteStatistics()
    var operationsBefore: UInt64 = 0
    let index: KeyIndex
    let records: RecordStore
    let compactor: Compactor
    /// Set while the index is published to other threads (`SharedKeyIndexView`). Calling it retracts the view.
    var retractHandler: (() -> Void)?

    /// The revisions pinned by long-running reads.
    var pinned: PinnedRevisions { compactor.pinned }
    let sortBudget = SortMemoryBudget()
    var countCache = RangeCountCache()
    /// The revision of the key index that is saved on disk and kept valid; .max if there is none.
    package internal(set) var savedRevision: Int64 = .max
    /// The number of revisions written since the index was saved; all revisions if there is no saved index. A large revision counts
    /// several times (`StoreLoader.cost`).
    package internal(set) var unsavedRevisions = 0
    /// Whether opening the store read every record, and so verified all checksums.
    package let hasReadAll: Bool

    /// Opens the content of `store` and rebuilds the index. `attach` is called for each existing key with a lease, in the order of
    /// keys.
    package convenience init(
        _ store: any OrderedStore, attach: (_ key: [UInt8], _ lease: Int64) -> Void = { _, _ in }
    ) throws(StoreLoadError) {
        try self.init(store, runsOf: RevisionChunkReader.revisionsPerChunk, attach: attach)
    }

    /// Like the other initializer, with the number of revisions that are sorted and inserted at a time (`runsOf`). Tests lower it.
    init(
        _ store: any OrderedStore, runsOf: Int,
        attach: (_ key: [UInt8], _ lease: Int64) -> Void = { _, _ in }
    ) throws(StoreLoadError) {
        let loaded = try StoreLoader(store, runsOf: runsOf, attach: attach)
        (index, records) = (loaded.index, RecordStore(store))
        diskStalls = records.diskStalls
        compactor = Compactor(
            index, records, queues: loaded.queues, revision: loaded.compactedRevision, finishedRevision: loaded.finishedCompaction)
        (hasReadAll, currentRevision, unsavedRevisions) = (loaded.savedRevision == nil, loaded.currentRevision, loaded.revisionsRead)
        if let revision = loaded.savedRevision, store.keepSavedIndex() { savedRevision = revision }
    }

    /// The number of existing keys.
    package var keyCount: Int { index.aliveCount }
    /// The memory of the index, and how much of it is in use.
    package var indexAllocatedBytes: Int { index.arena.allocatedBytes }
    package var indexUsedBytes: Int { index.arena.usedBytes }
    /// The number of revisions that may not be durable yet, and the size of the batches that hold them.
    package var pendingRevisions: Int { records.pending.count }
    package var pendingBytes: Int { records.pending.submittedBytes + batch.bytes.count }

    // MARK: Batches

    /// Ends the current batch and returns it for submission. Do not modify the result: it shares its buffer with the pending revisions, and
    /// would be copied. Add records through `batch` beforehand.
    package func takeBatch() -> StoreBatch {
        invariant(!isWriting, "a batch is taken between transactions")
        retractIndex()
        return records.takeBatch()
    }

    /// Called when all batches up to `number` are durable. Returns large buffers, if any, which the caller should free on another thread.
    @discardableResult
    package func batchCommitted(_ number: UInt64) -> BuffersToFree? {
        retractIndex()
        let large = records.batchCommitted(number)
        guard let changes = changesToFree.take() else { return large }
        return BuffersToFree(bytes: large?.bytes ?? [], items: large?.items ?? [], changes: changes)
    }

    /// Releases the store view that the reads of this loop iteration have shared.
    package func releaseView() { records.releaseView() }

    /// Withdraws the `SharedKeyIndexView` that other threads are reading, if any. Call this before changing the index or any state
    /// published with it.
    package func retractIndex() { if retractHandler != nil { retractHandler.take()?() } }

    // MARK: Compaction and hashes

    /// Accepts a compaction. From now on nothing below `revision` can be read.
    package func compact(_ revision: Int64) throws(KeyValueError) {
        if revision <= compactedRevision { throw .compacted }
        if revision > currentRevision { throw .future }
        invariant(!isWriting, "a compaction is between transactions")
        compactor.begin(at: revision, withHash: remembersCompactionHashes)
    }

    /// Whether anything below the compacted revision still has to be deleted.
    package var isCompacting: Bool { compactor.isCompacting }
    package var isHashingForCompaction: Bool { compactor.isHashing }

    /// Whether the compaction is waiting for a long-running read that has pinned the remaining revisions. It continues when the read ends.
    package var isCompactionBlocked: Bool { compactor.isBlocked }

    /// Continues the compaction, visiting at most `budget` revisions. True when it is finished.
    @discardableResult
    package func compactionStep(budget: Int) -> Bool {
        guard isCompacting else { return true }
        invariant(!isWriting, "a compaction step runs between transactions")
        guard compactor.hashStep(budget: budget) else { return false }
        retractIndex()
        operations.compacted += UInt64(compactor.deleteStep(budget: budget, savedRevision: savedRevision))
        return !isCompacting
    }

    /// The hash from the compaction at `revision`; nil when there is none.
    package func compactionHash(_ revision: Int64) -> StoreHash? { rememberedHashes.last { $0.revision == revision } }

    /// Starts to hash the store at a revision; 0 means the current one. A negative revision matches no record.
    package func beginHash(_ revision: Int64) throws(KeyValueError) -> HashKVJob {
        try checkRevision(revision)
        let main = revision == 0 ? currentRevision : revision
        let orphan = compactor.queues.liveOrphan(at: main)
        return HashKVJob(main, compacted: compactedRevision, orphan: orphan, pin: pinRevision(compactedRevision))
    }

    /// Hashes about `budget` more small records. Returns the hash, or nil if there is more to do. As in etcd, compactions since the
    /// job began do not affect it. They delete nothing until it has ended.
    package func hashStep(_ job: inout HashKVJob, budget: Int) -> StoreHash? {
        guard let hash = job.step(index, records, budget: budget) else { return nil }
        job.pin = nil
        return hash
    }

    /// Computes the whole hash at once, for small stores and tests.
    package func hash(_ revision: Int64) throws(KeyValueError) -> StoreHash {
        var job = try beginHash(revision)
        while true {
            if let hash = hashStep(&job, budget: .max) { return hash }
        }
    }

    // MARK: Keys

    /// Throws if a revision cannot be read. Zero or less means the latest revision, which is always readable.
    package func checkRevision(_ revision: Int64) throws(KeyValueError) {
        if revision > currentRevision { throw .future }
        if revision > 0 && revision < compactedRevision { throw .compacted }
    }

    /// The current number of keys in a range. `end` is interpreted like etcd's `range_end`.
    package func count(from key: RawSpan, to end: RawSpan) -> Int { index.countAlive(key, rangeEnd: end) }

    /// Calls `body` with a change's key and encoded KeyValue. Use it before the next transaction begins.
    package func withChange(_ change: Change, _ body: (_ key: RawSpan, _ stored: RawSpan) -> Void) {
        let bytes = records.bytes(ofBatch: change.batch)
        body(bytes.rawSpan.extracting(change.key), bytes.rawSpan.extracting(change.stored))
    }

    /// The current version of a key.
    package struct CurrentKeyVersion: Equatable {
        package var modRevision: Int64
        package var createRevision: Int64
        package var version: Int64
        var revision: Revision
    }

    package func current(_ key: RawSpan) -> CurrentKeyVersion? {
        guard let version = index.version(of: key, at: newest) else { return nil }
        return CurrentKeyVersion(
            modRevision: version.revision.main, createRevision: version.createRevision, version: version.version,
            revision: version.revision)
    }

    /// Appends a key's current KeyValue as a protobuf field with `tag`. Returns false if the key does not exist.
    package func appendCurrent(_ key: RawSpan, field tag: UInt8, to bytes: inout [UInt8]) -> Bool {
        guard let version = index.version(of: key, at: newest) else { return false }
        records.appendStored(version.revision, field: tag, to: &bytes)
        return true
    }

    /// The encoded KeyValue of a key at a revision; nil when the key did not exist then.
    package func keyValue(_ key: RawSpan, at main: Int64) -> [UInt8]? {
        guard let version = index.version(of: key, at: main) else { return nil }
        var bytes: [UInt8] = []
        records.appendStored(version.revision, to: &bytes)
        return bytes
    }
}
