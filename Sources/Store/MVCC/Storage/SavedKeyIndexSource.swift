// How an `OrderedStore` stores and returns a saved key index. `SavedKeyIndex` and `IncrementalKeyIndexFormat` define the content.

import Primitives

/// The destination for a saved key index, written as a sequence of chunks. If a write fails, the saved index is discarded.
package protocol SavedKeyIndexWriter: AnyObject {
    func write(_ bytes: RawSpan)
}

/// The source of a saved key index. It must be read in the same chunks in which it was written.
package protocol SavedKeyIndexReader: AnyObject {
    /// Fills `memory` with the next chunk. Returns false if its size or content differs from what was written.
    @unsafe func read(into memory: UnsafeMutableRawBufferPointer) -> Bool
}

/// A saved key index that is valid for the store, and the deletions whose tombstones were compacted after it was saved.
package struct SavedKeyIndexSource {
    package var reader: any SavedKeyIndexReader
    /// The compacted deletions, encoded as in `CompactedTombstone`. Some may predate the index, or still have a tombstone in the store.
    package var compactedTombstones: [UInt8]

    package init(_ reader: any SavedKeyIndexReader, forgotten: [UInt8]) {
        self.reader = reader
        self.compactedTombstones = forgotten
    }
}

extension SavedKeyIndexWriter {
    func write(_ numbers: [UInt64]) { if !numbers.isEmpty { write(unsafe numbers.span.bytes) } }
}

extension SavedKeyIndexReader {
    func numbers(_ count: Int) -> [UInt64]? {
        var numbers = [UInt64](repeating: 0, count: count)
        if count == 0 { return numbers }
        // Safe: `read` writes only within the array's own storage.
        let isRead = unsafe numbers.withUnsafeMutableBytes { unsafe read(into: $0) }
        return isRead ? numbers : nil
    }

    func bytes(_ count: Int) -> [UInt8]? {
        var bytes = [UInt8](repeating: 0, count: count)
        if count == 0 { return bytes }
        let isRead = unsafe bytes.withUnsafeMutableBytes { unsafe read(into: $0) }
        return isRead ? bytes : nil
    }
}
