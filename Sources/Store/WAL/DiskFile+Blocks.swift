// Block-aligned reads and writes, as direct I/O requires them.

import Glibc
import Linux
import Primitives

extension DiskFile {
    /// Reads any range by way of whole blocks. Bytes beyond the end of the file are zeros, as before a full segment was truncated.
    mutating func readBlocks(_ part: Range<Int>) throws(SystemError) -> Bytes {
        let start = DirectIOBuffer.roundedDown(part.lowerBound)
        var blocks = try DirectIOBuffer(count: DirectIOBuffer.roundedUp(part.upperBound) - start)
        var error = blocks.read(from: descriptor, at: start)
        if error == EINVAL, bypassesCache {
            bypassCache(false)
            error = blocks.read(from: descriptor, at: start)
        }
        if error != 0 { throw SystemError("read", path, code: error) }
        return unsafe blocks.withBytes(part.lowerBound - start..<part.upperBound - start) { unsafe Bytes($0) }
    }

    /// Writes whole blocks at a multiple of the block size.
    mutating func write(_ blocks: borrowing DirectIOBuffer, _ range: Range<Int>, at offset: Int) throws(SystemError) {
        invariant(
            DirectIOBuffer.isBoundary(range.lowerBound) && DirectIOBuffer.isBoundary(range.upperBound) && DirectIOBuffer.isBoundary(offset),
            "direct writes are aligned to blocks")
        var error = unsafe blocks.withBytes(range) { unsafe write($0, at: offset) }
        if error == EINVAL, bypassesCache {
            // Some file systems report only on the first write that they do not support direct I/O.
            bypassCache(false)
            error = unsafe blocks.withBytes(range) { unsafe write($0, at: offset) }
        }
        if error != 0 { throw SystemError("write", path, code: error) }
    }
}
