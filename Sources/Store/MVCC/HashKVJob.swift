// HashKV: a CRC-32C over the stored revisions. It is equal on all members of a cluster, whatever software they run. It is computed
// incrementally so that a large store does not stall its member (docs/spec/storage.md#hashes).
//
// The hash covers "key" and then every record with main <= R, with two exceptions. A record at or below the compacted revision C
// counts only when it is the newest of its key at R and not a tombstone. A tombstone exactly at C never counts. When no key is
// alive at R, the records at or below C that the compaction kept do count.
//
// Whether a record is the newest is looked up in the index, so the hash does not depend on the progress of a running compaction.

import Primitives

/// The hash of a store at a revision.
package struct StoreHash: Sendable, Equatable {
    package var hash: UInt32
    /// The store's compacted revision when the hash was computed. Hashes are comparable only if it is equal.
    package var compactRevision: Int64
    /// The revision that was hashed.
    package var revision: Int64
}

/// A hash that is being computed. Pass it to `hashStep` until there is a result.
package struct HashKVJob {
    package let revision: Int64
    package let compacted: Int64
    /// Keeps later compactions from deleting the records that the hash covers.
    var pin: RevisionPin?
    /// Whether any key exists at `revision`; nil while the index is being searched for one, from `searchFrom` on.
    private(set) var hasLiveKeys: Bool?
    private var searchFrom: [UInt8] = []
    private var crc = CRC32C()
    /// The revision key at which the next step resumes.
    private var position: [UInt8] = []
    /// The record without a key that counts like a key that exists.
    private let orphan: Revision?

    init(_ revision: Int64, compacted: Int64, orphan: Revision? = nil, pin: RevisionPin? = nil) {
        self.orphan = orphan
        if orphan != nil { hasLiveKeys = true }
        self.pin = pin
        self.revision = revision
        self.compacted = compacted
        crc.update(Array("key".utf8))
    }

    private var result: StoreHash { StoreHash(hash: crc.value, compactRevision: compacted, revision: revision) }

    /// Hashes about `budget` more small records. Returns the hash, or nil if there is more to do.
    mutating func step(_ index: KeyIndex, _ records: RecordStore, budget: Int) -> StoreHash? {
        if revision < 0 { return result }
        if hasLiveKeys == nil { hasLiveKeys = searchForLiveKey(index, budget: budget) }
        guard let hasLiveKeys else { return nil }
        var (budget, isFinished) = (KeyBudget(budget), true)
        records.scanRecords(from: position, to: RevisionKey.encode(Revision(main: revision + 1))) { key, stored in
            if budget.isSpent {
                (position, isFinished) = ([UInt8](key), false)
                return false
            }
            if isHashed(key, stored, index, newestAt: hasLiveKeys ? revision : compacted) {
                crc.update(key)
                crc.update(stored)
            }
            budget.spend(1 + stored.byteCount >> 9, records.diskStalls)
            return true
        }
        return isFinished ? result : nil
    }

    /// Returns nil if the budget is spent on deleted keys.
    private mutating func searchForLiveKey(_ index: KeyIndex, budget: Int) -> Bool? {
        var scan = searchFrom.isEmpty ? index.scanAll() : index.scan(from: searchFrom.rawSpan, to: RawSpan(), isOpen: true)
        for visited in 0...budget {
            let ref = index.next(&scan)
            if ref == 0 { return false }
            if isAlive(ref, index) { return true }
            if visited == budget { searchFrom = [UInt8](index.key(ref)) }
        }
        return nil
    }

    /// etcd overlooks a key that one transaction has deleted and created again.
    private func isAlive(_ ref: KeyIndex.Ref, _ index: KeyIndex) -> Bool {
        guard let version = index.entries.version(ref, at: revision), !version.isTombstone else { return false }
        guard version.revision.main == revision, version.revision.sub > 0 else { return true }
        let previous = index.entries.version(ref, at: revision - 1, changes: Int(version.revision.sub))
        return previous?.revision.main != revision || previous?.isTombstone == false
    }

    private func isHashed(_ key: RawSpan, _ value: RawSpan, _ index: KeyIndex, newestAt main: Int64) -> Bool {
        guard let (revision, isTombstone) = RevisionKey.decode(key) else { return false }
        if revision.main > compacted || revision == orphan { return true }
        guard !isTombstone, let parts = StoredKeyValue(value), !parts.key.isEmpty else { return false }
        return index.version(of: value.extracting(parts.key), at: main)?.revision == revision
    }
}
