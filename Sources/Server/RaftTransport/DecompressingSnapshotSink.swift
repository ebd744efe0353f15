// Decompresses a snapshot from another Covey member on its way to the disk.

import Primitives
import Zstandard

// Sendable: it is sent to the writing thread and used only there, one call after the other.
final class DecompressingSnapshotSink: SnapshotSink, @unchecked Sendable {
    private let sink: any SnapshotSink
    private let zstd = ZstandardDecompressor()
    private var remainingBytes: Int

    /// `byteCount`: the announced size of the image.
    init(_ sink: any SnapshotSink, byteCount: UInt64) {
        self.sink = sink
        remainingBytes = Int(clamping: byteCount)
    }

    var result: ReceivedSnapshotDatabase { sink.result }

    func write(_ bytes: Bytes) throws(PeerFailure) -> Int {
        let before = remainingBytes
        var offset = 0
        var hasMore = true
        while hasMore {
            var chunk: Bytes = []
            do { hasMore = try zstd.decompress(bytes.rawSpan, at: &offset, into: &chunk) } catch {
                throw PeerFailure(description: "\(error)")
            }
            guard chunk.count <= remainingBytes else { throw PeerFailure(description: "the database is larger than announced") }
            remainingBytes -= chunk.count
            if !chunk.isEmpty { try sink.write(chunk) }
        }
        return before - remainingBytes
    }

    func finish() throws(PeerFailure) {
        do { try zstd.finish() } catch { throw PeerFailure(description: "\(error)") }
        guard remainingBytes == 0 else { throw PeerFailure(description: "the database is smaller than announced") }
        try sink.finish()
    }

    func remove() { sink.remove() }
}
