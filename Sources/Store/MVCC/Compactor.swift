// Compaction. As soon as one is accepted, history below its revision cannot be read any more. Obsolete records are then deleted
// incrementally, by calls to `compactionStep`.
//
// Compaction never scans. A superseded revision is queued together with the revision that superseded it, and a tombstone goes into a second
// queue. Compacting at C removes from the front of the queues everything superseded at or below C, and the tombstones below C (also those
// of keys that were written again, because they would count in a hash). The cost of a step therefore depends only on what it deletes. A
// store rebuilt after a crash has the same queues, so an unfinished compaction resumes.
//
// History that a `RangeCursor` at revision R still needs stays until it has been read. Meanwhile a compaction at C deletes only
// what was superseded at or below R.
//
// A tombstone exactly at C stays, so that a watcher that starts at C sees the deletion. HashKV leaves it out.

import Primitives

enum MetaBucketKey {
    static let scheduledCompaction = Array("scheduledCompactRev".utf8)
    static let finishedCompaction = Array("finishedCompactRev".utf8)
}

/// The versions that compactions will delete.
struct CompactionQueues {
    /// An item of a compaction queue; it stands for the oldest version of the key at `entry`. In `superseded`, that version was overwritten
    /// or deleted at revision `main`, and is removed once `main` is compacted. In `tombstones`, it is the tombstone written at `main`, and
    /// is removed once the compacted revision is above `main`.
    struct Item {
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

    /// Overwritten or deleted versions, and tombstones, each sorted by the revision at which they become obsolete.
    var superseded = PagedList<Item>()
    var tombstones = PagedList<Item>()
    /// Records without a key, as written by a restore with --bump-revision. A compaction at or above their revision deletes them,
    /// except for `liveOrphan`.
    var orphans: [(revision: Revision, isTombstone: Bool)] = []

    /// etcd treats the orphans as versions of the empty key, so it keeps and hashes the newest one unless that is a tombstone.
    func liveOrphan(at main: Int64) -> Revision? {
        orphans.filter { $0.revision.main <= main }.max { $0.revision < $1.revision }.flatMap { $0.isTombstone ? nil : $0.revision }
    }

    /// Dequeues the orphans that a compaction at `main` deletes, and returns them.
    mutating func dropOrphans(through main: Int64) -> [(revision: Revision, isTombstone: Bool)] {
        let live = liveOrphan(at: main)
        defer { orphans.removeAll { $0.revision.main <= main && $0.revision != live } }
        return orphans.filter { $0.revision.main <= main && $0.revision != live }
    }

    /// Queues what a change of the index has made obsolete.
    @inline(__always)
    mutating func add(_ change: KeyIndex.WriteResult) {
        if change.after.isTombstone { tombstones.append(Item(change.after.revision, change.entry)) }
        if change.before?.isTombstone == false { superseded.append(Item(change.after.revision, change.entry)) }
    }

    /// Appends items that were collected in key order. They must be newer than everything already queued.
    mutating func append(unsorted other: CompactionQueues) {
        for item in other.superseded.sorted(by: { $0.revision < $1.revision }) { superseded.append(item) }
        for item in other.tombstones.sorted(by: { $0.revision < $1.revision }) { tombstones.append(item) }
    }

    /// Dequeues `item`, which `next` has returned, and removes its version from the index. Returns that version.
    mutating func drop(_ item: Item, isTombstone: Bool, from index: KeyIndex) -> KeyVersion {
        if isTombstone { tombstones.removeFirst() } else { superseded.removeFirst() }
        let latest = index.entries.latest(item.entry)
        // All older revisions of this key were removed before, so this one is the oldest now.
        guard isTombstone && latest.revision == item.revision else { return index.entries.dropOldest(item.entry) }
        index.remove(item.entry)
        return latest
    }

    /// The next revision to delete: the older of the two compaction queues' heads; nil if neither may be deleted at revision `limit`. A
    /// deleted key is in both queues, and its last value is deleted before its tombstone.
    func next(limit: Int64, compactedRevision: Int64) -> (Item, isTombstone: Bool)? {
        let pair = superseded.first.flatMap { $0.main <= limit ? $0 : nil }
        let tombstone = tombstones.first.flatMap { $0.main < compactedRevision && $0.main <= limit ? $0 : nil }
        guard let tombstone else { return pair.map { ($0, false) } }
        if let pair, pair.revision <= tombstone.revision { return (pair, false) }
        return (tombstone, true)
    }
}

final class Compactor {
    /// How many hashes of recent compactions are kept.
    private static let hashesMax = 10

    var queues: CompactionQueues
    let pinned = PinnedRevisions()
    /// The revisions of the last accepted compaction and of the last finished one, which may not be committed yet; -1 if there was none.
    private(set) var revision: Int64
    private(set) var finishedRevision: Int64
    private(set) var hashes: [StoreHash] = []
    /// The hash that a compaction computes before it deletes anything.
    private var hashJob: HashKVJob?
    private let index: KeyIndex
    private let records: RecordStore

    init(_ index: KeyIndex, _ records: RecordStore, queues: CompactionQueues, revision: Int64, finishedRevision: Int64) {
        (self.index, self.records, self.queues) = (index, records, queues)
        (self.revision, self.finishedRevision) = (revision, finishedRevision)
    }

    var isCompacting: Bool { finishedRevision < revision }

    var isHashing: Bool { hashJob != nil }

    var isBlocked: Bool {
        guard isCompacting, hashJob == nil, pinned.lowest < revision else { return false }
        guard queues.next(limit: pinned.lowest, compactedRevision: revision) == nil else { return false }
        return queues.next(limit: revision, compactedRevision: revision) != nil
            || queues.orphans.contains { $0.revision.main > pinned.lowest && $0.revision.main <= revision }
    }

    func begin(at newRevision: Int64, withHash: Bool) {
        // As in etcd, skip the hash if the previous compaction has not finished.
        hashJob = withHash && !isCompacting ? HashKVJob(newRevision, compacted: revision, orphan: queues.liveOrphan(at: newRevision)) : nil
        revision = newRevision
        records.batch.put(.meta, MetaBucketKey.scheduledCompaction, RevisionKey.encode(Revision(main: revision)))
    }

    /// Advances the compaction's hash. Returns true when it is complete or there is none to compute.
    func hashStep(budget: Int) -> Bool {
        guard let hash = hashJob?.step(index, records, budget: budget) else { return hashJob == nil }
        // When no key exists at this revision, etcd releases differ on whether to hash a tombstone at exactly this revision. Drop the hash
        // rather than risk a mismatch with a healthy member.
        if hashJob.take()?.hasLiveKeys == true { hashes = (hashes + [hash]).suffix(Self.hashesMax) }
        return true
    }

    /// Deletes at most `budget` revisions, and returns their number. `savedRevision`: that of the key index on disk.
    func deleteStep(budget: Int, savedRevision: Int64) -> Int {
        invariant(hashJob == nil, "a compaction deletes nothing before its hash is complete")
        let index = index
        var count = 0
        while let (item, isTombstone) = queues.next(limit: min(revision, pinned.lowest), compactedRevision: revision) {
            if count == budget { return count }
            count += 1
            // Record the deletion separately: its tombstone is about to leave the store, but the saved index still contains the key.
            if isTombstone, item.main > savedRevision { records.batch.recordCompactedTombstone(item.revision, index.key(item.entry)) }
            let gone = queues.drop(item, isTombstone: isTombstone, from: index)
            records.batch.deleteRevision(gone.revision, isTombstone: gone.isTombstone)
        }
        if isBlocked { return count }
        for orphan in queues.dropOrphans(through: revision) {
            records.batch.deleteRevision(orphan.revision, isTombstone: orphan.isTombstone)
        }
        finishedRevision = revision
        records.batch.put(.meta, MetaBucketKey.finishedCompaction, RevisionKey.encode(Revision(main: revision)))
        return count
    }
}
