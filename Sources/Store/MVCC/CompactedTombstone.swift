// A deletion whose tombstone a compaction has removed from the store. An index saved earlier still contains the deleted key, so the store
// records these deletions separately, and the next start replays them.
//
//     in a batch and in the store:  { length u32 LE, key of the tombstone's revision (18 bytes), key }...

import Primitives

struct CompactedTombstone: Sendable {
    var revision: Revision
    var key: [UInt8]

    /// Compacted deletions sorted by revision, the order in which they are replayed at startup.
    struct List: Sendable {
        fileprivate var items: [CompactedTombstone] = []
        private var next = 0

        /// Adds to `run` the deletions older than the revision key `stored`, or all remaining ones if `stored` is nil. A deletion at
        /// exactly that revision is skipped, because its tombstone is still in the store.
        mutating func move(before stored: RawSpan?, to run: inout SortedRevisionChunk) {
            if next == items.count { return }
            var end: Revision?
            if let stored { end = RevisionKey.decode(stored)?.revision ?? Revision(main: 0) }
            while next < items.count {
                let item = items[next]
                if let end, item.revision > end { return }
                if item.revision != end { run.add(item) }
                next += 1
            }
        }
    }

    /// Decodes the recorded deletions, keeping only those after revision `saved` and below `compacted`. The saved index already contains
    /// the earlier ones, and the store still has the tombstones of the later ones.
    static func list(_ bytes: [UInt8], after saved: Int64, below compacted: Int64) -> List {
        var (list, found) = (List(), [CompactedTombstone]())
        var offset = 0
        while offset + 4 <= bytes.count {
            let count = (0..<4).reduce(0) { $0 | Int(bytes[offset + $1]) << (8 * $1) }
            let (start, end) = (offset + 4, offset + 4 + count)
            guard count >= RevisionKey.tombstoneCount, end <= bytes.count else { break }
            let name = bytes.rawSpan.extracting(start..<start + RevisionKey.tombstoneCount)
            if let (revision, _) = RevisionKey.decode(name), revision.main > saved, revision.main < compacted {
                found.append(CompactedTombstone(revision: revision, key: Array(bytes[start + RevisionKey.tombstoneCount..<end])))
            }
            offset = end
        }
        // After a crash a compaction resumes from the committed state, so some deletions are recorded twice.
        for item in found.sorted(by: { $0.revision < $1.revision }) where item.revision != list.items.last?.revision {
            list.items.append(item)
        }
        return list
    }
}

extension StoreBatch {
    /// Records that a compaction removes the tombstone at `revision`.
    mutating func recordCompactedTombstone(_ revision: Revision, _ key: RawSpan) {
        let start = bytes.count
        let count = UInt32(RevisionKey.tombstoneCount + key.byteCount)
        for shift in [0, 8, 16, 24] { bytes.append(UInt8(truncatingIfNeeded: count >> UInt32(shift))) }
        RevisionKey.append(revision, isTombstone: true, to: &bytes)
        bytes.append(key)
        operations.append(.compactedTombstone(start..<bytes.count))
    }
}
