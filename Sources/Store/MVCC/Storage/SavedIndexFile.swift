// How an `OrderedStore` stores and returns a saved key index. `SavedIndex` and `OnlineIndexFormat` define the content.

import Primitives

/// Stores chunks of bytes in order. If a write fails, the saved index is discarded.
package protocol SavedIndexWriter: AnyObject {
    func write(_ bytes: RawSpan)
}

/// Returns the bytes in the chunks in which they were written.
package protocol SavedIndexReader: AnyObject {
    /// Fills `memory` with the next chunk. Returns false if its size or content differs from what was written.
    @unsafe func read(into memory: UnsafeMutableRawBufferPointer) -> Bool
}

/// A saved index that matches the store, with the deletions that the store's revisions no longer show.
package struct SavedIndexFile {
    package var reader: any SavedIndexReader
    /// The records of `StoreBatch.recordCompactedTombstone`, concatenated. Some may be older than the index, or still be in the store.
    package var compactedTombstones: [UInt8]

    package init(_ reader: any SavedIndexReader, forgotten: [UInt8]) {
        self.reader = reader
        self.compactedTombstones = forgotten
    }
}

extension SavedIndexWriter {
    func write(_ numbers: [UInt64]) { if !numbers.isEmpty { write(unsafe numbers.span.bytes) } }
}

extension SavedIndexReader {
    func numbers(_ count: Int) -> [UInt64]? {
        var numbers = [UInt64](repeating: 0, count: count)
        if count == 0 { return numbers }
        // The memory is the array's own.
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
