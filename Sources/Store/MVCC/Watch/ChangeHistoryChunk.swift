// Reads a part of the history in its stored form, for clients that keep a copy of every change (`Changes.Read`). It can run on any thread,
// whereas a watcher would make the member's thread encode an event for each change.

import Primitives

package struct ChangeHistoryChunk: Sendable {
    /// The encoded changes. Each is the byte `P` (put) or `D` (delete), a varint length, and the KeyValue as in a watch event.
    package private(set) var records: [UInt8] = []
    /// All changes up to this revision are included.
    package private(set) var last: Int64
    /// Whether the store has more changes after `last`.
    package private(set) var isMore = false
    /// The compacted revision, if the requested revision is below it and nothing was read; otherwise 0.
    package private(set) var compacted: Int64 = 0

    /// Reads whole revisions from `first` on, up to `bytesMax`.
    package init(from first: Int64, _ view: any StoreView, bytesMax: Int) {
        let first = max(first, 1)
        last = first - 1
        let begin = max(Self.revision(MetaBucketKey.scheduledCompaction, view), Self.revision(MetaBucketKey.finishedCompaction, view))
        // As with a watch, reading may start exactly at the compacted revision.
        if first < begin {
            compacted = begin
            return
        }
        var (records, last, isMore) = ([UInt8](), last, false)
        view.scan(.key, from: RevisionKey.encode(Revision(main: first)), to: nil) { key, stored in
            guard let (revision, isTombstone) = RevisionKey.decode(key) else { unreachable("keys of history are revisions") }
            if revision.main != last {
                if records.count >= bytesMax {
                    isMore = true
                    return false
                }
                if records.isEmpty { records.reserveCapacity(bytesMax + bytesMax / 8) }
                last = revision.main
            }
            // Skip records without a key, which a restore with --bump-revision writes.
            guard stored.byteCount > 0, stored[byte: 0] == 0x0a else { return true }
            if isTombstone {
                // A deletion is stored with only its key, but readers also need its revision.
                records.append(0x44)
                ProtobufFieldWriter.varint(UInt64(stored.byteCount + ProtobufFieldWriter.numberCount(revision.main)), &records)
                records.append(stored)
                ProtobufFieldWriter.number(0x18, revision.main, &records)
            } else {
                ProtobufFieldWriter.bytes(0x50, stored, &records)
            }
            return true
        }
        (self.records, self.last, self.isMore) = (records, last, isMore)
    }

    private static func revision(_ name: [UInt8], _ view: any StoreView) -> Int64 {
        var found: Int64 = 0
        view.get(.meta, name.rawSpan) { value in
            if let value, let key = RevisionKey.decode(value) { found = key.revision.main }
        }
        return found
    }
}
