// Write transactions. All changes between `beginWrite` and `endWrite` share one new revision, and reads see them at once.
//
// A transaction that changes very many keys may be suspended, so that the member can serve other requests. Its owner sets
// `hidesUncommitted` meanwhile: all reads then run at `currentRevision` and do not see the unfinished changes.
//
// A put costs one index search, one copy of its key and value, and three small appends.

import Primitives

/// The progress of deleting a range.
package struct RangeDeletion {
    /// The number of keys deleted so far.
    package fileprivate(set) var count = 0
    /// The key deleted last; 0 at the start. It stays in the index, because no compaction runs during a transaction.
    fileprivate var last: KeyIndex.Ref = 0

    package init() {}
}

extension KeyValueStore {
    package func beginWrite() {
        invariant(!isWriting, "transactions do not nest")
        retractIndex()
        isWriting = true
        operationsBefore = operations.sum
        if changes.capacity > 65_536 { (changesToFree, changes) = (changes, []) } else { changes.removeAll(keepingCapacity: true) }
        changesCoveyKeys = false
    }

    /// Ends the write transaction. Returns true if it changed anything, in which case `currentRevision` was incremented.
    @discardableResult
    package func endWrite() -> Bool {
        invariant(isWriting, "a transaction that is closed was opened")
        isWriting = false
        if operations.sum > operationsBefore + 1 { operations.transactions += 1 }
        if changes.isEmpty { return false }
        currentRevision += 1
        return true
    }

    /// The revision that reads see. Inside a transaction that has changed something, this is already the new one.
    package var visibleRevision: Int64 { isInsideWrite && !changes.isEmpty ? currentRevision + 1 : currentRevision }

    /// Whether the running code is inside the write transaction, and not a request served while that transaction is suspended.
    var isInsideWrite: Bool { isWriting && !hidesUncommitted }

    /// The revision at which reads see the current state. Normally .max, the fast path; `currentRevision` while an unfinished write is
    /// hidden.
    var newest: Int64 { hidesUncommitted ? currentRevision : .max }

    /// Writes a new version of a key.
    package func put(_ key: RawSpan, _ value: RawSpan, lease: Int64) {
        invariant(isWriting, "puts are inside a transaction")
        checkForCoveyKey(key)
        operations.puts += 1
        operations.putBytes += UInt64(key.byteCount + value.byteCount)
        let revision = Revision(main: currentRevision + 1, sub: Int64(changes.count))
        let change = index.put(key, revision)
        let place = batch.putRevision(
            revision, key: key, value: value, create: change.after.createRevision, version: change.after.version,
            lease: lease)
        index.entries.setStoredBytes(change.entry, place.stored.count)
        activity.recordChange(key, before: records.bytesStored(change.before), after: place.stored.count)
        record(change, lease, place)
    }

    /// Writes a new version of a key with its current value, and with its current lease when `lease` is nil.
    package func putKeepingValue(_ key: RawSpan, lease: Int64?) throws(KeyValueError) {
        guard let (current, parts) = currentParts(key) else { throw .keyNotFound }
        put(key, current.rawSpan.extracting(parts.value), lease: lease ?? parts.lease)
    }

    /// Writes a new version of a key with its current lease.
    package func putKeepingLease(_ key: RawSpan, _ value: RawSpan) throws(KeyValueError) {
        guard let (_, parts) = currentParts(key) else { throw .keyNotFound }
        put(key, value, lease: parts.lease)
    }

    /// Deletes all keys of a range in key order, and returns their number. `end` is interpreted like etcd's `range_end`.
    package func deleteRange(_ key: RawSpan, _ end: RawSpan) -> Int {
        var (deletion, budget) = (RangeDeletion(), KeyBudget(.max))
        _ = deleteRange(key, end, resuming: &deletion, budget: &budget)
        return deletion.count
    }

    /// Deletes keys of a range until the budget is spent. Returns true when none is left. Every call must name the same range.
    package func deleteRange(_ key: RawSpan, _ end: RawSpan, resuming deletion: inout RangeDeletion, budget: inout KeyBudget) -> Bool {
        invariant(isInsideWrite, "deletes are inside a transaction")
        if deletion.last == 0 { operations.deletes += 1 }
        if end.byteCount == 0 {
            let ref = index.find(key)
            guard ref != 0, !index.entries.isTombstone(ref) else { return true }
            let (revision, place) = writeTombstone(key)
            recordDeletion(index.delete(key, revision), place)
            deletion.count = 1
            return true
        }
        if deletion.last == 0 { reserveCapacity(forDeleting: count(from: key, to: end)) }
        let (index, isOpen) = (index, KeyIndex.isOpenEnd(end))
        var scan =
            deletion.last == 0
            ? index.scan(from: key, to: end, isOpen: isOpen) : index.scan(from: index.key(deletion.last), to: end, isOpen: isOpen)
        repeat {
            let ref = index.nextAlive(&scan)
            if ref == 0 { return true }
            let (revision, place) = writeTombstone(index.key(ref))
            let change = index.deleteLast(of: &scan, revision)
            recordDeletion(change, place)
            (deletion.count, deletion.last) = (deletion.count + 1, change.entry)
            budget.spend(1, diskStalls)
        } while !budget.isSpent
        return false
    }

    /// Reserves capacity up front, because each reallocation of a very long change list takes milliseconds.
    package func reserveCapacity(forDeleting count: Int) {
        guard count > 1_000 else { return }
        // Leave spare capacity for what may follow: the lease's removal, the rest of the transaction, the consistent index.
        changes.reserveAdditionalCapacity(for: count + 1_000)
        batch.reserveAdditionalCapacity(for: count + 1_000)
    }

    /// Adds a tombstone for `key` to the batch. Call this before updating the index, because `key` may be borrowed from the index.
    private func writeTombstone(_ key: RawSpan) -> (Revision, place: (key: Range<Int>, stored: Range<Int>)) {
        checkForCoveyKey(key)
        let revision = Revision(main: currentRevision + 1, sub: Int64(changes.count))
        return (revision, batch.putTombstone(revision, key: key))
    }

    private func recordDeletion(_ change: KeyIndex.WriteResult, _ place: (key: Range<Int>, stored: Range<Int>)) {
        let index = index
        activity.recordChange(index.key(change.entry), before: records.bytesStored(change.before), after: 0)
        record(change, 0, place)
    }

    /// Notes whether a change affects Covey's own configuration keys. Checking here costs two comparisons and saves a pass over all
    /// changes.
    @inline(__always)
    private func checkForCoveyKey(_ key: RawSpan) {
        // The constant is "covey.io" as a little-endian integer.
        if key.byteCount >= 8, key.eightBytes(at: 0).littleEndian == 0x6f69_2e79_6576_6f63 { changesCoveyKeys = true }
    }

    private func record(_ change: KeyIndex.WriteResult, _ lease: Int64, _ place: (key: Range<Int>, stored: Range<Int>)) {
        let (version, revision) = (change.after, change.after.revision)
        compactor.queues.add(change)
        unsavedRevisions += StoreLoader.cost(storedBytes: place.stored.count)
        records.pending.append(
            PendingRevisions.Item(
                revision: revision, isTombstone: version.isTombstone, batch: batch.number, stored: place.stored))
        changes.append(
            Change(
                revision: revision, isDelete: version.isTombstone, createRevision: version.createRevision,
                version: version.version, lease: lease, key: place.key, stored: place.stored, batch: batch.number))
    }

    private func currentParts(_ key: RawSpan) -> (bytes: [UInt8], parts: StoredKeyValue)? {
        guard let bytes = keyValue(key, at: newest) else { return nil }
        guard let parts = StoredKeyValue(bytes.rawSpan) else { unreachable("stored bytes are a KeyValue") }
        return (bytes, parts)
    }
}
