// Distinguishes a torn write from damage to data that was already synced.
//
// Covey starts every flush with a checksum record, and starts a flush only when the previous one is on disk. A checksum record after an
// invalid record therefore proves that the invalid one had been synced.
//
// However, the bytes after an invalid record may be the middle of a client's value, which can contain forged records with valid checksums.
// A member that trusted them would refuse to start after a power loss. Each real checksum record is therefore followed by a marker
// (`WALFlushMarker`): a random number chosen when the log was created, which clients never see. Logs of etcd and of Covey's first releases
// have no marker; there, a checksum record is trusted if the next record continues its checksum.
//
// A record's length field can be damaged too. That is detected if the record is complete when parsed by its own fields, or, in a log
// without a marker, if its stated length overlaps valid records.

import Primitives

package enum TornWriteDetector {
    /// Parses the record at `offset`; nil if it is malformed. Does not verify its checksum.
    static func record(in bytes: Bytes, at offset: Int) -> WALRecord? {
        guard offset + WALLengthField.wordBytes <= bytes.count else { return nil }
        let word = bytes.rawSpan.littleEndian64(at: offset)
        let (recordBytes, padding) = WALLengthField.parse(word)
        let start = offset + WALLengthField.wordBytes
        guard recordBytes >= 4, recordBytes + padding <= bytes.count - start else { return nil }
        guard WALLengthField.lengthWord(recordBytes: recordBytes) == word else { return nil }
        var fields = ProtobufFieldIterator(bytes.rawSpan.extracting(start..<(start + recordBytes)))
        var kind: WALRecordKind?
        var checksum: UInt32?
        var data = start..<start
        while let (field, value) = fields.next() {
            switch (field, value) {
            case (1, .number(let number)): kind = WALRecordKind(rawValue: number)
            case (2, .number(let number)): checksum = UInt32(exactly: number)
            case (3, .bytes(let range)): data = (start + range.lowerBound)..<(start + range.upperBound)
            default: return nil
            }
        }
        guard !fields.malformed, let kind, let checksum, kind != .crc || data.isEmpty else { return nil }
        return WALRecord(
            kind: kind, checksum: checksum, offset: offset, recordBytes: recordBytes, padding: padding, data: data)
    }

    /// Searches after `offset` for the start of a later flush, which proves that the bytes before it were synced. Returns its offset.
    static func laterFlushOffset(in bytes: Bytes, after offset: Int, _ stamp: WALFlushMarker?) -> Int? {
        for position in candidates(in: bytes, from: offset + 8, to: bytes.count) {
            guard let record = record(in: bytes, at: position), record.kind == .crc,
                continues(record, in: bytes, at: record.end)
            else { continue }
            if let stamp {
                guard let following = self.record(in: bytes, at: record.end), self.stamp(following, in: bytes) == stamp else { continue }
            }
            return position
        }
        return nil
    }

    /// Whether two consecutive records with matching checksums begin in the range.
    static func containsValidRecords(_ bytes: Bytes, in range: Range<Int>) -> Bool {
        for position in candidates(in: bytes, from: range.lowerBound, to: range.upperBound) {
            guard let record = record(in: bytes, at: position) else { continue }
            if continues(record, in: bytes, at: record.end) { return true }
        }
        return false
    }

    static func stamp(_ record: WALRecord, in bytes: Bytes) -> WALFlushMarker? {
        record.kind == .snapshot ? WALFlushMarker(recordData: bytes.rawSpan.extracting(record.data)) : nil
    }

    /// Whether only the length field at offset `frame` is damaged: the record after it has a valid checksum, but a different length.
    static func hasWrongLength(_ bytes: Bytes, at frame: Int, continuing checksum: UInt32) -> Bool {
        let offset = frame + WALLengthField.wordBytes
        guard offset < bytes.count else { return false }
        let stated = WALLengthField.parse(bytes.rawSpan.littleEndian64(at: frame)).recordBytes
        var fields = ProtobufFieldIterator(bytes.rawSpan.extracting(offset..<bytes.count))
        guard case (1, .number(let kind))? = fields.next(), kind != WALRecordKind.crc.rawValue,
            case (2, .number(let expected))? = fields.next(), case (3, .bytes(let data))? = fields.next(), data.upperBound != stated
        else { return false }
        var chain = CRC32C(checksum)
        chain.update(bytes.rawSpan.extracting((offset + data.lowerBound)..<(offset + data.upperBound)))
        return UInt64(chain.value) == expected
    }

    private static func continues(_ record: WALRecord, in bytes: Bytes, at offset: Int) -> Bool {
        guard let following = self.record(in: bytes, at: offset), following.kind != .crc else { return false }
        var chain = CRC32C(record.checksum)
        chain.update(bytes.rawSpan.extracting(following.data))
        return chain.value == following.checksum
    }

    /// The offsets at which a record could start: multiples of eight that hold a nonzero length field.
    private static func candidates(in bytes: Bytes, from start: Int, to end: Int) -> some Sequence<Int> {
        let first = (start + 7) / 8 * 8
        return stride(from: first, to: max(first, min(end, bytes.count - 7)), by: 8).lazy
            .filter { bytes.rawSpan.littleEndian64(at: $0) != 0 }
    }
}
