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

extension KeyValueStore {
    /// Accepts a compaction. From now on nothing below `revision` can be read.
    package func compact(_ revision: Int64) throws(KeyValueError) {
        if revision <= compactedRevision { throw .compacted }
        if revision > currentRevision { throw .future }
        invariant(!isWriting, "a compaction is between transactions")
        beginCompactionHash(revision)
        compactedRevision = revision
        batch.put(.meta, MetaBucketKey.scheduledCompaction, RevisionKey.encode(Revision(main: revision)))
    }

    /// Whether anything below the compacted revision still has to be deleted.
    package var isCompacting: Bool { finishedCompaction < compactedRevision }

    /// Continues the compaction, visiting at most `budget` revisions. True when it is finished.
    @discardableResult
    package func compactionStep(budget: Int) -> Bool {
        guard isCompacting else { return true }
        invariant(!isWriting, "a compaction step runs between transactions")
        if !compactionHashStep(budget: budget) { return false }
        retractIndex()
        var left = budget
        while let (next, isTombstone) = nextToCompact(limit: min(compactedRevision, pinned.lowest)) {
            if left == 0 { return false }
            left -= 1
            operations.compacted += 1
            let gone = drop(next, isTombstone)
            batch.deleteRevision(gone.revision, isTombstone: gone.isTombstone)
        }
        if isCompactionBlocked { return false }
        for orphan in orphans where orphan.revision.main <= compactedRevision {
            batch.deleteRevision(orphan.revision, isTombstone: orphan.isTombstone)
        }
        orphans.removeAll { $0.revision.main <= compactedRevision }
        finishedCompaction = compactedRevision
        batch.put(.meta, MetaBucketKey.finishedCompaction, RevisionKey.encode(Revision(main: compactedRevision)))
        return true
    }

    /// Dequeues `garbage`, which must be first in its compaction queue, and removes its version from the index. Returns that version.
    func drop(_ garbage: CompactionQueueItem, _ isTombstone: Bool) -> KeyVersion {
        if isTombstone { tombstones.removeFirst() } else { superseded.removeFirst() }
        let index = index
        let latest = index.entries.latest(garbage.entry)
        // Record the deletion separately: its tombstone is about to leave the store, but the saved index still contains the key.
        if isTombstone, isRestored, garbage.main > savedRevision {
            batch.recordCompactedTombstone(garbage.revision, index.key(garbage.entry))
        }
        if isTombstone && latest.revision == garbage.revision {
            index.remove(garbage.entry)
            return latest
        }
        // All older revisions of this key were removed before, so this one is the oldest now.
        return index.entries.dropOldest(garbage.entry)
    }

    /// Whether the compaction is waiting for a long-running read that has pinned the remaining revisions. It continues when the read ends.
    package var isCompactionBlocked: Bool {
        guard isCompacting, compactionHash == nil, pinned.lowest < compactedRevision else { return false }
        return nextToCompact(limit: pinned.lowest) == nil && nextToCompact(limit: compactedRevision) != nil
    }

    /// The next revision to delete: the older of the two compaction queues' heads; nil if neither may be deleted at revision `limit`. A
    /// deleted key is in both queues, and its last value is deleted before its tombstone.
    func nextToCompact(limit: Int64) -> (CompactionQueueItem, isTombstone: Bool)? {
        let pair = superseded.first.flatMap { $0.main <= limit ? $0 : nil }
        let tombstone = tombstones.first.flatMap { $0.main < compactedRevision && $0.main <= limit ? $0 : nil }
        guard let tombstone else { return pair.map { ($0, false) } }
        if let pair, pair.revision <= tombstone.revision { return (pair, false) }
        return (tombstone, true)
    }
}
