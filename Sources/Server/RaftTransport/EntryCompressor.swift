// Compresses large entries on Raft streams whose ends have agreed to it (docs/adr/0040-fan-out.md). Only an entry's data changes:
//
//     00  size  frame      a zstd frame of `size` bytes of data; the size has four bytes, most significant first
//     00  0     data       data that itself begins with 00, as no protobuf message does
//     data                 anything else

import Primitives
import Raft
import RaftWire
import Zstandard

private let headerBytes = 5

/// One for all peers, so that a leader compresses an entry once for all of its followers.
final class EntryCompressor {
    /// Smaller entries shrink too little for their cost.
    static let entryBytesMin = 2 << 10
    /// The most data in the compressed entries of one message. Receivers enforce it, so it is part of the protocol.
    static let messageBytesMax = 4 << 20
    /// The most data compressed per batch of messages, which takes about 5 ms of the main thread. The rest is sent as it is.
    static let batchBytesMax = 2 << 20
    private static let skippedMax = 63

    private lazy var zstd = ZstandardFrameCompressor()
    private var batch: [LogIndex: (data: Bytes, encoded: Bytes?)] = [:]
    private(set) var batchBytes = 0
    /// After incompressible entries, such as encrypted ones, exponentially more of the following entries are not tried.
    private var skipped = (left: 0, next: 0)

    /// Encodes the entries, and returns the number of bytes saved.
    func compress(_ message: inout Message) -> Int {
        var (saved, room) = (0, Self.messageBytesMax)
        for position in message.entries.indices {
            guard let data = message.entries[position].data else { continue }
            if data.count >= Self.entryBytesMin, data.count <= room, let encoded = shared(data, index: message.entries[position].index) {
                message.entries[position].data = encoded
                (saved, room) = (saved + data.count - encoded.count, room - data.count)
            } else if data.first == 0 {
                message.entries[position].data = Bytes(repeating: 0, count: headerBytes) + data
            }
        }
        return saved
    }

    /// Releases the entries of the messages sent so far.
    func endBatch() {
        if !batch.isEmpty { (batch, batchBytes) = ([:], 0) }
    }

    private func shared(_ data: Bytes, index: LogIndex) -> Bytes? {
        // The index is only a hint, because proposals have none. Arrays that share their storage are compared in constant time.
        if let known = batch[index], known.data == data { return known.encoded }
        guard batchBytes + data.count <= Self.batchBytesMax else { return nil }
        let encoded = encode(data)
        batch[index] = (data, encoded)
        return encoded
    }

    private func encode(_ data: Bytes) -> Bytes? {
        guard skipped.left == 0 else {
            skipped.left -= 1
            return nil
        }
        batchBytes += data.count
        var encoded = (0..<headerBytes).reversed().map { UInt8(truncatingIfNeeded: data.count >> (8 * $0)) }
        zstd.compress(data.rawSpan, into: &encoded)
        let isSmaller = encoded.count <= data.count - data.count / 8
        skipped = isSmaller ? (0, 0) : (skipped.next, min(2 * skipped.next + 1, Self.skippedMax))
        return isSmaller ? encoded : nil
    }
}

/// Decompresses straight into an entry's data, so no memory is allocated for the window that a frame asks for.
final class EntryDecompressor {
    private lazy var zstd = ZstandardFrameDecompressor()

    func decompress(_ message: inout Message) throws(PeerWireError) {
        var total = 0
        for position in message.entries.indices {
            guard let encoded = message.entries[position].data, encoded.first == 0 else { continue }
            guard encoded.count > headerBytes else { throw .compressedEntry }
            let size = encoded.prefix(headerBytes).reduce(0) { $0 << 8 | Int($1) }
            total += size
            guard total <= EntryCompressor.messageBytesMax else { throw .tooLarge(UInt64(total), limit: EntryCompressor.messageBytesMax) }
            let content = encoded.rawSpan.extracting(headerBytes..<encoded.count)
            var data = Bytes()
            if size == 0 {
                data.append(content)
            } else if !zstd.decompress(content, byteCount: size, into: &data) {
                throw .compressedEntry
            }
            message.entries[position].data = data
        }
    }
}
