// The log segment that is being written. Where the file system allows it, whole blocks bypass the page cache. Small writes with
// their sync are then about a tenth faster, large ones a quarter faster for half the processor time (docs/PERFORMANCE.md), and the
// log does not displace other data from the cache. Elsewhere the same blocks go through the cache.
//
// The last, partly filled block is kept in memory and written again, longer, by the next write. After the log's end it holds zeros,
// like the rest of the segment. Acknowledged bytes are rewritten unchanged, so a write torn between sectors leaves them intact.
// Either way, only synced data counts as durable.

import Glibc
import Linux
import Primitives

struct SegmentFile: ~Copyable {
    /// The size of the aligned write buffer. Longer writes are split into chunks of this size.
    private static let bufferBytes = 1 << 20

    private var file: DiskFile
    private var blocks: DirectIOBuffer
    /// The file offset at which the next byte is written.
    private(set) var position: Int

    /// Opens a segment for appending at `position`, the end of its last valid record.
    init(_ file: consuming DiskFile, at position: Int, bypassingCache: Bool) throws(SystemError) {
        var blocks = try DirectIOBuffer(count: SegmentFile.bufferBytes)
        let begun = DirectIOBuffer.roundedDown(position)..<position
        if !begun.isEmpty { blocks.copy(try file.read(begun), 0..<begun.count, to: 0) }
        if bypassingCache { file.bypassCache() }
        self.file = file
        self.blocks = blocks
        self.position = position
    }

    var path: String { file.path }
    var bypassesCache: Bool { file.bypassesCache }

    mutating func append(_ bytes: [UInt8], _ range: Range<Int>, _ failpoint: Failpoint) throws(SystemError) {
        let injected = try InjectedWriteFault(failpoint, range, file.path)
        let end = injected.range.upperBound
        var next = injected.range.lowerBound
        while next < end {
            let begun = position - DirectIOBuffer.roundedDown(position)
            let count = min(end - next, blocks.count - begun)
            blocks.copy(bytes, next..<(next + count), to: begun)
            let filled = begun + count
            let whole = DirectIOBuffer.roundedUp(filled)
            blocks.zero(filled..<whole)
            try file.write(blocks, 0..<whole, at: position - begun)
            blocks.moveToStart(DirectIOBuffer.roundedDown(filled)..<filled)
            position += count
            next += count
        }
        if let error = injected.error { throw error }
    }

    func sync(_ failpoint: Failpoint) throws(SystemError) { try file.syncData(failpoint) }

    /// Truncates the segment, to drop its unused preallocated space or the data of a failed write. It must not be written afterwards.
    func cut(to position: Int) throws(SystemError) { try file.truncate(to: position) }

    mutating func wasRenamed(to path: String) { file.path = path }
}
