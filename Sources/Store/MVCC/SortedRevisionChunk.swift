// A run of stored revisions, prepared for rebuilding the index at startup: validated, without values, and sorted by key.
//
// Revisions are stored in write order, so their keys are scattered over the index. Inserted one by one, each would need a descent from the
// root with a cold CPU cache. In a sorted run most keys belong next to the previous one. Reading, validating and sorting do not need the
// index, so a store may do them on another thread while the previous run is being inserted (`OrderedStore.read`).

import Primitives

/// Reads all revisions of a store at startup, in large chunks that are each sorted by key.
struct RevisionChunkReader: StoreChunkReader {
    /// The default chunk size: large enough that several keys of a chunk fall into each leaf of a large index.
    static let revisionsPerChunk = 1_500_000
    static let keyBytesPerChunk = 64 << 20
    /// The chunk size when a saved index was loaded. It is smaller, so that inserting starts before the remaining one or two million
    /// revisions have all been read.
    static let revisionsAfterSavedIndexMax = 250_000

    private var revisionsPerChunk: Int
    private var from: [UInt8] = []
    private var isAtEnd = false
    /// Deletions whose tombstones were compacted after the index was saved. They are merged into the stored revisions in revision order.
    private var forgotten = CompactedTombstone.List()
    private var check = RevisionRecordValidator()

    init(revisionsPerChunk: Int = RevisionChunkReader.revisionsPerChunk) { self.revisionsPerChunk = revisionsPerChunk }

    /// Skips the revisions that a saved index already contains.
    mutating func begin(after revision: Int64, _ forgotten: CompactedTombstone.List) {
        from = RevisionKey.encode(Revision(main: revision + 1))
        revisionsPerChunk = min(revisionsPerChunk, RevisionChunkReader.revisionsAfterSavedIndexMax)
        self.forgotten = forgotten
    }

    mutating func next(_ view: any StoreView) -> SortedRevisionChunk? {
        if isAtEnd { return nil }
        var run = SortedRevisionChunk()
        var following: [UInt8]?
        var (forgotten, check) = (forgotten, check)
        view.ignoringValues {
            view.scan(.key, from: from, to: nil) { key, value in
                if run.count >= revisionsPerChunk || run.keyBytes >= RevisionChunkReader.keyBytesPerChunk {
                    following = [UInt8](key)
                    return false
                }
                forgotten.move(before: key, to: &run)
                run.add(key, value, &check)
                return run.failure == nil
            }
        }
        if following == nil { forgotten.move(before: nil, to: &run) }
        (self.forgotten, self.check) = (forgotten, check)
        run.sort()
        if let following { from = following } else { isAtEnd = true }
        return run
    }
}

struct SortedRevisionChunk: Sendable {
    /// One revision. Kept small, because a chunk has over a million of them.
    private struct Item {
        var main: Int64
        var sub: UInt32
        var keyStart: UInt32
        var keyCount: UInt32
        var storedBytes: UInt32
        /// The position in `details`; nil in the common case of a key's first revision without a lease.
        var detail: UInt32?

        var revision: Revision { Revision(main: main, sub: Int64(sub)) }
        /// The position of the key in `keys`.
        var key: Range<Int> { Int(keyStart)..<Int(keyStart) + Int(keyCount) }
    }

    private struct VersionMetadata {
        var createRevision: Int64
        /// Zero for a tombstone.
        var version: Int64
        var lease: Int64
    }

    /// The element that is sorted: an item's position, and the eight bytes of its key after the prefix common to all keys.
    private struct SortKey {
        var head: UInt64
        var item: UInt32
    }

    /// The error for the invalid record at which reading stopped; nil if all records were valid.
    private(set) var failure: StoreLoadError?
    private(set) var newestRevision: Int64 = 0
    /// Records without a key, as written by a restore with --bump-revision.
    private(set) var orphans: [(revision: Revision, isTombstone: Bool)] = []
    private var items: [Item] = []
    private var details: [VersionMetadata] = []
    private var keys: [UInt8] = []
    private var order: [SortKey] = []
    /// How many leading bytes all keys share.
    private var prefix = Int.max

    var count: Int { items.count }
    var keyBytes: Int { keys.count }

    // MARK: Filling

    mutating func add(_ key: RawSpan, _ value: RawSpan, _ check: inout RevisionRecordValidator) {
        let revision: Revision, isTombstone: Bool, parts: StoredKeyValue
        do throws(StoreLoadError) { (revision, isTombstone, parts) = try check.decode(key, value) } catch { return failure = error }
        newestRevision = max(newestRevision, revision.main)
        if parts.key.isEmpty {
            // A restore with --bump-revision writes a record without a key to mark the new revision.
            return orphans.append((revision, isTombstone))
        }
        var item = Item(
            main: revision.main, sub: UInt32(revision.sub), keyStart: UInt32(keys.count), keyCount: UInt32(parts.key.count),
            storedBytes: UInt32(value.byteCount))
        if isTombstone || parts.version > 1 || parts.createRevision != revision.main || parts.lease != 0 {
            item.detail = UInt32(details.count)
            details.append(
                VersionMetadata(
                    createRevision: isTombstone ? 0 : parts.createRevision, version: isTombstone ? 0 : parts.version, lease: parts.lease))
        }
        add(item, value.extracting(parts.key))
    }

    /// Adds a deletion whose tombstone a compaction has removed from the store.
    mutating func add(_ forgotten: CompactedTombstone) {
        let item = Item(
            main: forgotten.revision.main, sub: UInt32(forgotten.revision.sub), keyStart: UInt32(keys.count),
            keyCount: UInt32(forgotten.key.count), storedBytes: 0, detail: UInt32(details.count))
        details.append(VersionMetadata(createRevision: 0, version: 0, lease: 0))
        newestRevision = max(newestRevision, forgotten.revision.main)
        add(item, forgotten.key.rawSpan)
    }

    private mutating func add(_ item: Item, _ name: RawSpan) {
        prefix = items.isEmpty ? name.byteCount : min(prefix, name.sharedPrefix(with: keys.rawSpan.extracting(items[0].key)))
        keys.append(name)
        items.append(item)
    }

    /// Puts the items in the order of their keys. Those of the same key stay in the order of revisions.
    mutating func sort() {
        var places: [SortKey] = []
        places.reserveCapacity(items.count)
        for (i, item) in items.enumerated() {
            places.append(SortKey(head: keys.rawSpan.extracting(item.key).head(at: prefix), item: UInt32(i)))
        }
        places.sort { a, b in
            if a.head != b.head { return a.head < b.head }
            let (first, second) = (items[Int(a.item)].key, items[Int(b.item)].key)
            let difference = keys.rawSpan.extracting(first).compare(keys.rawSpan.extracting(second))
            return difference == 0 ? a.item < b.item : difference < 0
        }
        order = places
    }

    // MARK: Reading

    func forEach(_ body: (_ key: RawSpan, _ version: KeyVersion, _ storedBytes: Int, _ lease: Int64) -> Void) {
        for place in order {
            let item = items[Int(place.item)]
            let detail = item.detail.map { details[Int($0)] } ?? VersionMetadata(createRevision: item.main, version: 1, lease: 0)
            let version = KeyVersion(
                revision: item.revision, isTombstone: detail.version == 0, createRevision: detail.createRevision, version: detail.version)
            body(keys.rawSpan.extracting(item.key), version, Int(item.storedBytes), detail.lease)
        }
    }
}

extension RawSpan {
    /// Eight bytes from `offset` as a zero-padded integer that sorts like the bytes.
    fileprivate func head(at offset: Int) -> UInt64 {
        if offset + 8 <= byteCount { return unsafe unsafeLoadUnaligned(fromByteOffset: offset, as: UInt64.self).bigEndian }
        var head: UInt64 = 0
        for i in offset..<offset + 8 { head = head << 8 | (i < byteCount ? UInt64(self[byte: i]) : 0) }
        return head
    }

    func sharedPrefix(with other: RawSpan) -> Int {
        let shorter = min(byteCount, other.byteCount)
        var i = 0
        while i + 8 <= shorter, eightBytes(at: i) == other.eightBytes(at: i) { i += 8 }
        while i < shorter, self[byte: i] == other[byte: i] { i += 1 }
        return i
    }
}
