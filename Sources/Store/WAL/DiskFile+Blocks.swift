// Block-aligned writes, as direct I/O requires them.

import Glibc
import Linux
import Primitives

extension DiskFile {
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
