// Deletions that no revision in the store tells of, because a compaction has removed them. A saved index from before still has what was
// deleted, so the store keeps these beside it.
//
//     in a batch and in the store:  { length u32 LE, key of the tombstone's revision (18 bytes), key }...

import Primitives

struct Forgotten: Sendable {
    var revision: Revision
    var key: [UInt8]

    /// In the order of revisions, as a start takes them.
    struct List: Sendable {
        fileprivate var items: [Forgotten] = []
        private var next = 0

        /// Moves those before a stored revision; all of them when there is none. If the store has one of them, that is enough.
        mutating func move(before stored: RawSpan?, to run: inout RestoredRun) {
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

    /// Leaves out what the saved index knows, and what is not compacted: a copy of the store may be older than what was kept beside it.
    static func list(_ bytes: [UInt8], after saved: Int64, below compacted: Int64) -> List {
        var (list, found) = (List(), [Forgotten]())
        var offset = 0
        while offset + 4 <= bytes.count {
            let count = (0..<4).reduce(0) { $0 | Int(bytes[offset + $1]) << (8 * $1) }
            let (start, end) = (offset + 4, offset + 4 + count)
            guard count >= RevisionKey.tombstoneCount, end <= bytes.count else { break }
            let name = bytes.rawSpan.extracting(start..<start + RevisionKey.tombstoneCount)
            if let (revision, _) = RevisionKey.decode(name), revision.main > saved, revision.main < compacted {
                found.append(Forgotten(revision: revision, key: Array(bytes[start + RevisionKey.tombstoneCount..<end])))
            }
            offset = end
        }
        // After a crash a compaction goes on where the store was, and notes some again.
        for item in found.sorted(by: { $0.revision < $1.revision }) where item.revision != list.items.last?.revision {
            list.items.append(item)
        }
        return list
    }
}

extension StoreBatch {
    /// The tombstone of this revision is deleted.
    mutating func forget(_ revision: Revision, _ key: RawSpan) {
        let start = bytes.count
        let count = UInt32(RevisionKey.tombstoneCount + key.byteCount)
        for shift in [0, 8, 16, 24] { bytes.append(UInt8(truncatingIfNeeded: count >> UInt32(shift))) }
        RevisionKey.append(revision, isTombstone: true, to: &bytes)
        bytes.append(key)
        operations.append(.forget(start..<bytes.count))
    }
}
