// Distinguishes a torn write from damage to data that was already synced.
//
// Our own log opens every flush with a checksum record, and a flush begins only when the previous one is on disk. A checksum record
// behind a hole therefore proves that the hole lies in synced data.
//
// The bytes after a hole may also be the middle of a client's value, and a client can write fake records there with matching checksums. A
// member that trusted them would refuse to start after the next power loss. The log's own checksum records are therefore followed by a
// stamp (`LogStamp`): a random number chosen when the log was created, which no response reveals. Logs of etcd and of Covey's first
// releases have no stamp; there, a checksum record is trusted if the next record continues its checksum.
//
// A record's length can be damaged too. That is detected if the record is complete when parsed by its own fields, or, without a stamp, if
// its stated length overlaps valid records.

import Primitives

package enum WALTail {
    /// Reads a well-formed record at `offset`. Its checksum has not been compared with the previous ones yet.
    static func record(in bytes: Bytes, at offset: Int) -> WALRecord? {
        guard offset + WALFrame.wordBytes <= bytes.count else { return nil }
        let word = bytes.rawSpan.littleEndian64(at: offset)
        let (recordBytes, padding) = WALFrame.parse(word)
        let start = offset + WALFrame.wordBytes
        guard recordBytes >= 4, recordBytes + padding <= bytes.count - start else { return nil }
        guard WALFrame.lengthWord(recordBytes: recordBytes) == word else { return nil }
        var fields = ProtoFields(bytes.rawSpan.extracting(start..<(start + recordBytes)))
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

    /// The offset of a checksum record after `offset` that begins a flush.
    static func syncedMark(in bytes: Bytes, after offset: Int, _ stamp: LogStamp?) -> Int? {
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
    static func holdsRecords(_ bytes: Bytes, in range: Range<Int>) -> Bool {
        for position in candidates(in: bytes, from: range.lowerBound, to: range.upperBound) {
            guard let record = record(in: bytes, at: position) else { continue }
            if continues(record, in: bytes, at: record.end) { return true }
        }
        return false
    }

    static func stamp(_ record: WALRecord, in bytes: Bytes) -> LogStamp? {
        record.kind == .snapshot ? LogStamp(recordData: bytes.rawSpan.extracting(record.data)) : nil
    }

    /// Whether the frame at `frame` contains a record that continues `checksum`, but has a different length from the stated one.
    static func hasWrongLength(_ bytes: Bytes, at frame: Int, continuing checksum: UInt32) -> Bool {
        let offset = frame + WALFrame.wordBytes
        guard offset < bytes.count else { return false }
        let stated = WALFrame.parse(bytes.rawSpan.littleEndian64(at: frame)).recordBytes
        var fields = ProtoFields(bytes.rawSpan.extracting(offset..<bytes.count))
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

    /// Frames begin at multiples of eight with a length word that is not zero.
    private static func candidates(in bytes: Bytes, from start: Int, to end: Int) -> some Sequence<Int> {
        let first = (start + 7) / 8 * 8
        return stride(from: first, to: max(first, min(end, bytes.count - 7)), by: 8).lazy
            .filter { bytes.rawSpan.littleEndian64(at: $0) != 0 }
    }
}
