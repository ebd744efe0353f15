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
// This directory holds the store itself: writes, compaction, hashes and restore. It builds on Storage (the interface to the disk, and
// record encodings) and Index (the key tree). Range builds on the store, Txn and Watch on Range, and Quota on Txn.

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

    /// An item of a compaction queue; it stands for the oldest version of the key at `entry`. In `superseded`, that version was overwritten
    /// or deleted at revision `main`, and is removed once `main` is compacted. In `tombstones`, it is the tombstone written at `main`, and
    /// is removed once the compacted revision is above `main`.
    struct CompactionQueueItem {
        var main: Int64
        var sub: UInt32
        var entry: KeyIndex.Ref

        init(_ revision: Revision, _ entry: KeyIndex.Ref) {
            main = revision.main
            sub = UInt32(revision.sub)
            self.entry = entry
        }

        var revision: Revision { Revision(main: main, sub: Int64(sub)) }
    }

    /// The revision of the last transaction that changed something; 1 when there was none.
    package internal(set) var currentRevision: Int64 = 1
    /// Revisions below this one cannot be read; -1 before the first compaction.
    package internal(set) var compactedRevision: Int64 = -1
    /// The revision of the last finished compaction. It may not be committed to the store yet.
    package internal(set) var finishedCompaction: Int64 = -1

    /// The writes for the next commit. Callers add whatever must be committed atomically with them, such as the consistent index.
    package var batch: StoreBatch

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
    package internal(set) var rememberedHashes: [StoreHash] = []

    let store: any OrderedStore
    package let diskStalls = DiskStallMeter()
    /// The number of operations since the start, for metrics.
    package var operations = OperationCounts()
    /// Write statistics by key prefix.
    package var activity = PrefixWriteStatistics()
    var operationsBefore: UInt64 = 0
    let index: KeyIndex
    var pending = PendingRevisions()
    private var cachedView: (any StoreView)?
    /// Set while the index is published to other threads (`SharedKeyIndexView`). Calling it retracts the view.
    var retractHandler: (() -> Void)?

    /// The compaction queues: overwritten or deleted versions, and tombstones, each sorted by the revision at which they become obsolete.
    var superseded = PagedList<CompactionQueueItem>()
    var tombstones = PagedList<CompactionQueueItem>()
    /// Records without a key, as written by a restore with --bump-revision. A compaction at or above their revision deletes them.
    var orphans: [(revision: Revision, isTombstone: Bool)] = []
    /// The revisions pinned by long-running reads.
    let pinned = PinnedRevisions()
    let sortBudget = SortMemoryBudget()
    /// The hash that a compaction computes before it deletes anything.
    var compactionHash: HashKVJob?
    var isRestored = false
    /// The revision of the key index that is saved on disk and kept valid; .max if there is none.
    package internal(set) var savedRevision: Int64 = .max
    /// The number of revisions written since the index was saved; all revisions if there is no saved index.
    package internal(set) var unsavedRevisions = 0
    /// Whether opening the store read every record, and so verified all checksums.
    package let hasReadAll: Bool

    // Scratch buffers, reused between calls to avoid allocations.
    private var revisionKey = [UInt8](repeating: 0, count: RevisionKey.putCount)
    var scratch: [UInt8] = []
    var gatheredKeys: [UInt8] = []
    var countCache = RangeCountCache()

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
        self.store = store
        batch = StoreBatch(number: store.committedBatch + 1)
        let file = store.savedIndex()
        let saved = file.flatMap { SavedKeyIndex($0.reader) }
        hasReadAll = saved == nil
        index = saved?.index ?? KeyIndex()
        try restore(saved, forgotten: file?.compactedTombstones ?? [], runsOf: runsOf, attach)
        if let saved, store.keepSavedIndex() { savedRevision = saved.currentRevision }
        isRestored = true
    }

    /// The number of existing keys.
    package var keyCount: Int { index.aliveCount }
    /// The memory of the index, and how much of it is in use.
    package var indexAllocatedBytes: Int { index.arena.allocatedBytes }
    package var indexUsedBytes: Int { index.arena.usedBytes }
    /// The number of revisions that may not be durable yet, and the size of the batches that hold them.
    package var pendingRevisions: Int { pending.count }
    package var pendingBytes: Int { pending.submittedBytes + batch.bytes.count }

    // MARK: Batches

    /// Ends the current batch and returns it for submission. Do not modify the result: it shares its buffer with the pending revisions, and
    /// would be copied. Add records through `batch` beforehand.
    package func takeBatch() -> StoreBatch {
        invariant(!isWriting, "a batch is taken between transactions")
        retractIndex()
        let taken = batch
        pending.markSubmitted(taken.number, taken.bytes)
        batch = StoreBatch(number: taken.number + 1, like: taken)
        return taken
    }

    /// Called when all batches up to `number` are durable. Returns large buffers, if any, which the caller should free on another thread.
    @discardableResult
    package func batchCommitted(_ number: UInt64) -> BuffersToFree? {
        cachedView = nil
        retractIndex()
        let large = pending.drop(through: number)
        guard let changes = changesToFree.take() else { return large }
        return BuffersToFree(bytes: large?.bytes ?? [], items: large?.items ?? [], changes: changes)
    }

    /// Releases the store view that the reads of this loop iteration have shared.
    package func releaseView() { cachedView = nil }

    /// Withdraws the `SharedKeyIndexView` that other threads are reading, if any. Call this before changing the index or any state
    /// published with it.
    package func retractIndex() { if retractHandler != nil { retractHandler.take()?() } }

    /// The store view shared by the reads of this loop iteration.
    var view: any StoreView {
        if let cachedView { return cachedView }
        let view = store.view()
        cachedView = view
        return view
    }

    // MARK: Stored bytes

    /// Calls `body` with the encoded KeyValue of a revision, from a pending batch or from the store.
    func withStored(_ revision: Revision, _ body: (RawSpan) -> Void) {
        guard let item = pending.find(revision) else { return fetch(revision, body) }
        let bytes = item.batch == batch.number ? batch.bytes : pending.bytes(item.batch)
        body(bytes.rawSpan.extracting(item.stored))
    }

    /// Appends the encoded KeyValue of a revision to `bytes`.
    func appendStored(_ revision: Revision, to bytes: inout [UInt8]) { withStored(revision) { bytes.append($0) } }

    /// Appends the encoded KeyValue of a revision as a length-delimited protobuf field with `tag`.
    func appendStored(_ revision: Revision, field tag: UInt8, to bytes: inout [UInt8]) {
        if let item = pending.find(revision) {
            if item.batch == batch.number {
                ProtobufFieldWriter.bytes(tag, item.stored, of: batch.bytes, &bytes)
            } else {
                ProtobufFieldWriter.bytes(tag, item.stored, of: pending.bytes(item.batch), &bytes)
            }
            return
        }
        fetch(revision) { ProtobufFieldWriter.bytes(tag, $0, &bytes) }
    }

    /// The oldest revision that may not be durable yet. It and all later revisions are read from memory (`pending`).
    var firstPending: Revision { pending.firstRevision ?? Revision(main: .max) }

    /// Looks up the concatenated revision `keys` in the store, and appends each KeyValue as a protobuf field. None may be pending.
    func appendStored(keys: RawSpan, field tag: UInt8, to bytes: inout [UInt8]) {
        var missing = 0
        view.get(.key, each: RevisionKey.putCount, of: keys) {
            if let stored = $0 { ProtobufFieldWriter.bytes(tag, stored, &bytes) } else { missing += 1 }
        }
        if missing > 0 { view.failMissing("\(missing) revisions") }
        diskStalls.noteLookup()
    }

    private func fetch(_ revision: Revision, _ body: (RawSpan) -> Void) {
        RevisionKey.write(revision, over: &revisionKey)
        // A local copy avoids overlapping access to the property during the call.
        let key = revisionKey
        var isFound = false
        diskStalls.noteLookup()
        view.get(.key, key.rawSpan) {
            if let stored = $0 {
                isFound = true
                body(stored)
            }
        }
        if !isFound { view.failMissing("a revision, \(revision),") }
    }

    /// Calls `body` for each record with from <= key < to in the order of revisions, durable or not, until it returns false.
    func scanRecords(from: [UInt8], to: [UInt8], _ body: (_ key: RawSpan, _ stored: RawSpan) -> Bool) {
        // Pending records are read from memory, because the store may already have some of them.
        var limit = to
        if let first = pending.firstRevision {
            let start = RevisionKey.encode(Revision(main: first.main))
            if start.compare(to.rawSpan) < 0 { limit = start }
        }
        var shouldContinue = true
        if from.compare(limit.rawSpan) < 0 {
            view.scan(.key, from: from, to: limit) { key, stored in
                diskStalls.noteNextRecord()
                shouldContinue = body(key, stored)
                return shouldContinue
            }
        }
        guard shouldContinue, pending.count > 0 else { return }
        var i = RevisionKey.decode(from.rawSpan).map { pending.index(of: $0.revision) } ?? 0
        while i < pending.count {
            let item = pending[i]
            let key = RevisionKey.encode(item.revision, isTombstone: item.isTombstone)
            if key.compare(to.rawSpan) >= 0 { return }
            let bytes = item.batch == batch.number ? batch.bytes : pending.bytes(item.batch)
            if !body(key.rawSpan, bytes.rawSpan.extracting(item.stored)) { return }
            i += 1
        }
    }

    /// Calls `body` with a change's key and encoded KeyValue. Use it before the next transaction begins.
    package func withChange(_ change: Change, _ body: (_ key: RawSpan, _ stored: RawSpan) -> Void) {
        let bytes = change.batch == batch.number ? batch.bytes : pending.bytes(change.batch)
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
        appendStored(version.revision, field: tag, to: &bytes)
        return true
    }

    /// The encoded KeyValue of a key at a revision; nil when the key did not exist then.
    package func keyValue(_ key: RawSpan, at main: Int64) -> [UInt8]? {
        guard let version = index.version(of: key, at: main) else { return nil }
        var bytes: [UInt8] = []
        appendStored(version.revision, to: &bytes)
        return bytes
    }
}
