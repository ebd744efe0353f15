// The encoded KeyValue of every revision, wherever it is now: in the open batch, in a submitted one, or in the OrderedStore.

import Primitives

final class RecordStore {
    var batch: StoreBatch
    var pending = PendingRevisions()
    let diskStalls = DiskStallMeter()
    let store: any OrderedStore
    private var cachedView: (any StoreView)?
    // Scratch buffers, reused between calls to avoid allocations.
    private var revisionKey = [UInt8](repeating: 0, count: RevisionKey.putCount)
    var gatheredKeys: [UInt8] = []

    init(_ store: any OrderedStore) { (self.store, batch) = (store, StoreBatch(number: store.committedBatch + 1)) }

    func takeBatch() -> StoreBatch {
        let taken = batch
        pending.markSubmitted(taken.number, taken.bytes)
        batch = StoreBatch(number: taken.number + 1, like: taken)
        return taken
    }

    func batchCommitted(_ number: UInt64) -> BuffersToFree? {
        releaseView()
        return pending.drop(through: number)
    }

    func bytes(ofBatch number: UInt64) -> [UInt8] { number == batch.number ? batch.bytes : pending.bytes(number) }

    func releaseView() { cachedView = nil }

    /// The store view shared by the reads of this loop iteration.
    var view: any StoreView {
        if let cachedView { return cachedView }
        let view = store.view()
        cachedView = view
        return view
    }

    /// Calls `body` with the encoded KeyValue of a revision, from a pending batch or from the store.
    func withStored(_ revision: Revision, _ body: (RawSpan) -> Void) {
        guard let item = pending.find(revision) else { return fetch(revision, body) }
        let bytes = bytes(ofBatch: item.batch)
        body(bytes.rawSpan.extracting(item.stored))
    }

    /// Like `withStored`, but the value may be replaced with zeros.
    func withMetadata(_ revision: Revision, _ body: (RawSpan) -> Void) {
        if revision >= firstPending { withStored(revision, body) } else { view.ignoringValues { fetch(revision, body) } }
    }

    /// Appends the encoded KeyValue of a revision to `bytes`.
    func appendStored(_ revision: Revision, to bytes: inout [UInt8]) { withStored(revision) { bytes.append($0) } }

    /// Appends the encoded KeyValue of a revision as a length-delimited protobuf field with `tag`.
    func appendStored(_ revision: Revision, field tag: UInt8, to bytes: inout [UInt8]) {
        if let item = pending.find(revision) {
            return ProtobufFieldWriter.bytes(tag, item.stored, of: self.bytes(ofBatch: item.batch), &bytes)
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
            let bytes = bytes(ofBatch: item.batch)
            if !body(key.rawSpan, bytes.rawSpan.extracting(item.stored)) { return }
            i += 1
        }
    }

    /// Calls `body` for each change of revision `main` with a sub-revision in `changes`, until it returns false. Returns the rest of the
    /// range.
    func scanChanges(
        _ changes: Range<Int64>, of main: Int64, _ body: (_ sub: Int64, _ isDelete: Bool, _ stored: RawSpan, StoredKeyValue) -> Bool
    ) -> Range<Int64> {
        var next = changes.upperBound
        let (from, to) = (Revision(main: main, sub: changes.lowerBound), Revision(main: main, sub: changes.upperBound))
        scanRecords(from: RevisionKey.encode(from), to: RevisionKey.encode(to)) { key, stored in
            guard let (revision, isTombstone) = RevisionKey.decode(key) else { return true }
            guard let parts = StoredKeyValue(stored) else { unreachable("stored bytes are a KeyValue") }
            if body(revision.sub, isTombstone, stored, parts) { return true }
            next = revision.sub + 1
            return false
        }
        return next..<changes.upperBound
    }

    /// The stored size of a version; zero for a tombstone or nil. The index knows the size of all but the largest versions.
    @inline(__always)
    func bytesStored(_ version: KeyVersion?) -> Int {
        guard let version, !version.isTombstone else { return 0 }
        var count = Int(version.storedBytes)
        if count == 0 { withMetadata(version.revision) { count = $0.byteCount } }
        return count
    }

    /// The encoded size of a pair as a protobuf field of a response, including tag and length.
    func fieldBytes(_ version: KeyVersion, keysOnly: Bool, omitsLease: Bool = false) -> Int {
        ProtobufFieldWriter.bytesCount(keysOnly ? parts(version.revision).countWithoutValue(omitsLease: omitsLease) : bytesStored(version))
    }

    /// Returns the numeric fields of a stored revision. The byte ranges in the result are invalid, because the record is not retained.
    func parts(_ revision: Revision) -> StoredKeyValue {
        var parts: StoredKeyValue?
        withMetadata(revision) { parts = StoredKeyValue($0) }
        guard let parts else { unreachable("stored bytes are a KeyValue") }
        return parts
    }

    /// Returns `version` with its create revision and version number, reading them from the store if the index does not have them.
    func complete(_ version: KeyVersion) -> KeyVersion {
        if version.version != 0 { return version }
        let parts = self.parts(version.revision)
        var known = version
        known.createRevision = parts.createRevision
        known.version = parts.version
        return known
    }

    func withValue(_ revision: Revision, _ body: (RawSpan) -> Void) {
        withStored(revision) { stored in
            guard let parts = StoredKeyValue(stored) else { unreachable("stored bytes are a KeyValue") }
            body(stored.extracting(parts.value))
        }
    }

    func valueOrder(_ one: Revision, _ other: Revision) -> Int {
        var order = 0
        withValue(one) { first in withValue(other) { order = first.compare($0) } }
        return order
    }
}
