// A record of the key table whose value is compressed (docs/adr/0038-compressed-values.md):
//
//     07 | head u32 | value u32 | tail u32 | head | tail | zstd frame
//
// Head and tail are the bytes of the KeyValue before and after its value, so keys and revisions can be read without decompressing. The
// numbers are their sizes, in little-endian order. No KeyValue starts with 07, which is not a valid protobuf tag.

import MVCC
import Primitives
import Zstandard

struct CompressedRecord {
    /// Smaller records gain too little for the CPU time.
    static let originalBytesMin = 1024
    private static let marker: UInt8 = 0x07
    private static let headerBytes = 13
    private static let salvagedBytesMax = 64 << 20

    private let head: Range<Int>
    private let tail: Range<Int>
    private let valueBytes: Int

    @inline(__always)
    static func isMarked(_ record: RawSpan) -> Bool { record.byteCount > 0 && record[byte: 0] == marker }

    /// Nil unless `record` has a valid header.
    init?(_ record: RawSpan, ignoringFrame: Bool = false) {
        guard Self.isMarked(record), record.byteCount >= Self.headerBytes else { return nil }
        func number(_ offset: Int) -> Int { Int(unsafe record.unsafeLoadUnaligned(fromByteOffset: offset, as: UInt32.self).littleEndian) }
        head = Self.headerBytes..<Self.headerBytes + number(1)
        valueBytes = number(5)
        tail = head.upperBound..<head.upperBound + number(9)
        // The frame repeats the size, so that a damaged one causes neither a huge allocation nor wrong accounting.
        guard tail.upperBound < record.byteCount,
            ignoringFrame
                ? valueBytes <= Self.salvagedBytesMax
                : ZstandardFrameDecompressor.contentSize(of: record.extracting(tail.upperBound..<record.byteCount)) == valueBytes
        else { return nil }
    }

    var originalBytes: Int { head.count + valueBytes + tail.count }

    static func compress(_ original: RawSpan, with compressor: ZstandardFrameCompressor) -> Bytes {
        let value = StoredKeyValue(original)?.value ?? 0..<original.byteCount
        var record: Bytes = []
        record.reserveCapacity(original.byteCount + original.byteCount / 128 + 128)
        record.append(marker)
        for number in [value.lowerBound, value.count, original.byteCount - value.upperBound] {
            for shift in stride(from: 0, to: 32, by: 8) { record.append(UInt8(truncatingIfNeeded: number >> shift)) }
        }
        record.append(original.extracting(0..<value.lowerBound))
        record.append(original.extracting(value.upperBound..<original.byteCount))
        compressor.compress(original.extracting(value), into: &record)
        return record
    }

    /// The original bytes of `record`; nil if it is damaged. Without a decompressor, zeros take the place of the value.
    static func expand(_ record: RawSpan, with decompressor: ZstandardFrameDecompressor?) -> Bytes? {
        CompressedRecord(record)?.expand(record, with: decompressor)
    }

    /// What is left of a damaged record: the KeyValue with zeros as its value, or else the stored bytes.
    static func salvage(_ record: RawSpan) -> Bytes {
        CompressedRecord(record, ignoringFrame: true)?.expand(record, with: nil) ?? Bytes(record)
    }

    private func expand(_ record: RawSpan, with decompressor: ZstandardFrameDecompressor?) -> Bytes? {
        let frame = record.extracting(tail.upperBound..<record.byteCount)
        var original: Bytes = []
        original.reserveCapacity(originalBytes)
        original.append(record.extracting(head))
        if let decompressor {
            guard decompressor.decompress(frame, byteCount: valueBytes, into: &original) else { return nil }
        } else {
            original.append(addingCapacity: valueBytes) { $0.append(repeating: 0, count: valueBytes) }
        }
        original.append(record.extracting(tail))
        return original
    }
}
