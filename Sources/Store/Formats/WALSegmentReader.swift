// Reads one WAL segment record by record, and classifies its end as clean, torn by a crash, or damaged:
//
//   length word 0, zeros behind      the end
//   the file ends inside a record,
//   or the record is bad and one of
//   its sectors is all zeros         in the last segment: a torn write (the end; truncate it); elsewhere damage
//   anything else                    damage
//
// Only unsynced data can be torn. A record that looks torn but is followed by synced data is therefore damage: truncating there would drop
// acknowledged writes. `TornWriteDetector` distinguishes the two.
//
// The caller supplies the segment in chunks, so a segment of any size takes little memory:
//
//   next -> a record                                          decode it before the next call
//   next -> nil, `wanted` a range                             supply those bytes, continue
//   next -> nil, `end` set                                    the segment was read
//
// Larger chunks are requested only for a record longer than the window, and for the rest of a segment that looks torn.

import Primitives

package struct WALRecord: Equatable, Sendable {
    package var kind: WALRecordKind
    package var checksum: UInt32
    /// Where the frame begins in the segment.
    package var offset: Int
    package var recordBytes: Int
    package var padding: Int
    /// Where the data is in the segment; empty for a checksum record.
    package var data: Range<Int>

    package var end: Int { offset + WALLengthField.wordBytes + recordBytes + padding }

    /// Returns this record with its offsets shifted by `start`.
    func moved(by start: Int) -> WALRecord {
        var moved = self
        moved.offset += start
        moved.data = data.lowerBound + start..<data.upperBound + start
        return moved
    }
}

package struct WALSegmentReader: Sendable {
    package enum EndState: Equatable, Sendable {
        /// The rest of the segment is empty or contains only zeros.
        case clean
        /// A write at `validEnd` is incomplete, and nothing after it was ever synced.
        case torn
    }

    package let file: String
    /// The length of the segment.
    package let count: Int
    package let isLast: Bool
    /// The checksum so far; nil before the first record of the first segment.
    package private(set) var checksum: UInt32?
    /// The WAL's random flush marker (see `WALFlushMarker`); nil until a flush that has one has been read.
    package private(set) var stamp: WALFlushMarker?
    /// The offset in the segment just after the last valid record.
    package private(set) var validEnd = 0
    /// How the segment ended; nil until `next` has reached the end.
    package private(set) var end: EndState?
    /// The byte range of the segment that the caller must pass to `supply` before calling `next` again.
    package private(set) var wanted: Range<Int>?

    /// How many bytes are requested at once, unless a record is longer.
    package static let windowBytes = 1 << 20

    private var window: Bytes = []
    private var windowStart = 0
    private let windowBytes: Int
    /// The segment is known to contain only zeros from `validEnd` up to this offset.
    private var zeroEnd = 0

    /// The smallest unit that a disk writes completely or not at all.
    static let sectorBytes = 512

    package init(
        _ file: String, count: Int, isLast: Bool, continuing checksum: UInt32?, stamp: WALFlushMarker? = nil,
        windowBytes: Int = WALSegmentReader.windowBytes
    ) {
        self.stamp = stamp
        self.file = file
        self.count = count
        self.isLast = isLast
        self.checksum = checksum
        self.windowBytes = windowBytes
    }

    /// Reads a segment that is completely in memory.
    package init(_ bytes: Bytes, file: String, isLast: Bool, continuing checksum: UInt32?) {
        self.init(file, count: bytes.count, isLast: isLast, continuing: checksum)
        window = bytes
    }

    /// Continues at a record that an earlier reader has seen. `checksum` is the one that it had before that record.
    mutating func seek(to offset: Int, checksum: UInt32?) { (validEnd, self.checksum) = (offset, checksum) }

    /// Provides the bytes requested in `wanted`. They replace the previously buffered bytes.
    package mutating func supply(_ bytes: Bytes) {
        guard let wanted, bytes.count == wanted.count else { unreachable("\(bytes.count) bytes for a window of \(wanted as Any)") }
        window = bytes
        windowStart = wanted.lowerBound
        self.wanted = nil
    }

    /// Returns true if this range of the segment is buffered. Otherwise requests it through `wanted`, and returns false.
    private mutating func ensureWindow(_ part: Range<Int>) -> Bool {
        if part.lowerBound >= windowStart && part.upperBound <= windowStart + window.count { return true }
        let start = part.lowerBound
        wanted = start..<max(part.upperBound, min(count, start + windowBytes))
        return false
    }

    package mutating func next() throws(LogDamage) -> WALRecord? {
        if end != nil || wanted != nil { return nil }
        let left = count - validEnd
        if left == 0 || zeroEnd > validEnd { return try finish() }
        guard ensureWindow(validEnd..<validEnd + min(left, WALLengthField.wordBytes)) else { return nil }
        guard left >= WALLengthField.wordBytes else {
            if isZero(validEnd..<count) { return try finish() }
            return try torn(.truncated(needed: WALLengthField.wordBytes, have: left), claimedEnd: count)
        }
        let word = window.rawSpan.littleEndian64(at: validEnd - windowStart)
        if word == 0 { return try finish() }
        let (recordBytes, padding) = WALLengthField.parse(word)
        let needed = WALLengthField.wordBytes + recordBytes + padding
        if needed > left { return try torn(.truncated(needed: needed, have: left), claimedEnd: count) }

        guard ensureWindow(validEnd..<validEnd + needed) else { return nil }
        guard let record = TornWriteDetector.record(in: window, at: validEnd - windowStart)?.moved(by: windowStart) else {
            return try tornIfUnwritten(.malformed("not a log record"), recordBytes, needed)
        }
        if record.kind == .crc {
            guard checksum == nil || checksum == 0 || checksum == record.checksum else {
                throw damage(.chain(expected: checksum ?? 0, found: record.checksum))
            }
            checksum = record.checksum
        } else {
            guard let running = checksum else {
                throw damage(.malformed("the segment does not begin with a checksum record"))
            }
            var chain = CRC32C(running)
            chain.update(window.rawSpan.extracting(windowRange(record.data)))
            guard chain.value == record.checksum else {
                return try tornIfUnwritten(
                    .checksum(expected: chain.value, found: record.checksum), recordBytes, needed)
            }
            checksum = chain.value
            if record.kind == .snapshot, let found = WALFlushMarker(recordData: window.rawSpan.extracting(windowRange(record.data))) {
                stamp = found
            }
        }
        validEnd = record.end
        return record
    }

    /// Converts a range of the segment to a range in the buffer `window`.
    private func windowRange(_ part: Range<Int>) -> Range<Int> { part.lowerBound - windowStart..<part.upperBound - windowStart }

    private func isZero(_ part: Range<Int>) -> Bool { window.rawSpan.isZero(windowRange(part)) }

    /// Ends the segment if only zeros follow.
    private mutating func finish() throws(LogDamage) -> WALRecord? {
        if validEnd == 0 { throw damage(.malformed("the segment is empty")) }
        zeroEnd = max(zeroEnd, validEnd)
        while zeroEnd < count {
            guard ensureWindow(zeroEnd..<zeroEnd + 1) else { return nil }
            let seen = windowStart + window.count
            guard isZero(zeroEnd..<seen) else {
                return try torn(.malformed("data after the end of the log"), claimedEnd: validEnd)
            }
            zeroEnd = seen
        }
        end = .clean
        return nil
    }

    /// Treats an invalid record as a torn write if one of its sectors is all zeros (never written); otherwise throws.
    private mutating func tornIfUnwritten(
        _ kind: LogDamage.Kind, _ recordBytes: Int, _ frameBytes: Int
    ) throws(LogDamage) -> WALRecord? {
        var start = validEnd + WALLengthField.wordBytes
        let stop = start + recordBytes
        while start < stop {
            let chunkEnd = min(stop, (start / WALSegmentReader.sectorBytes + 1) * WALSegmentReader.sectorBytes)
            if isZero(start..<chunkEnd) { return try torn(kind, claimedEnd: validEnd + frameBytes) }
            start = chunkEnd
        }
        throw damage(kind)
    }

    private mutating func torn(_ kind: LogDamage.Kind, claimedEnd: Int) throws(LogDamage) -> WALRecord? {
        guard isLast, validEnd > 0 else { throw damage(kind) }
        // The check needs the rest of the segment. If that is not loaded yet, the next call resumes here.
        guard ensureWindow(validEnd..<count) else { return nil }
        let start = validEnd - windowStart
        if let synced = TornWriteDetector.laterFlushOffset(in: window, after: start, stamp) {
            throw damage(.syncedDataAfter(offset: windowStart + synced))
        }
        let isDamaged =
            if stamp != nil, let checksum {
                TornWriteDetector.hasWrongLength(window, at: start, continuing: checksum)
            } else {
                TornWriteDetector.containsValidRecords(window, in: (start + 8)..<max(claimedEnd - windowStart, start + 8))
            }
        if isDamaged { throw damage(kind) }
        end = .torn
        return nil
    }

    private func damage(_ kind: LogDamage.Kind) -> LogDamage { LogDamage(kind, file: file, offset: validEnd) }
}

extension WALSegmentReader {
    // The checksum does not cover a record's type, so these decoders require exactly the fields of that type.

    /// Decodes the member and cluster IDs from a metadata record.
    package func identity(_ record: WALRecord) throws(LogDamage) -> WALMemberIdentity {
        let fields = try fields(record, required: 2)
        return WALMemberIdentity(member: MemberID(fields.numbers.0), cluster: ClusterID(fields.numbers.1))
    }

    package func entry(_ record: WALRecord) throws(LogDamage) -> WALEntry {
        // etcd 3.7 omits an entry's type field when it is 0. The term and the index are never 0, so they are always present.
        let fields = try fields(record, required: 3, mayLack: 1, bytesField: 4)
        // The checksum does not cover a record's type. One flipped bit turns a hard state into what looks like an empty membership change.
        guard fields.numbers.0 == 0 || fields.numbers.0 <= 2 && fields.bytes != nil else { throw undecodable(record) }
        return WALEntry(
            term: fields.numbers.1, index: fields.numbers.2, kind: fields.numbers.0, data: fields.bytes)
    }

    package func state(_ record: WALRecord) throws(LogDamage) -> WALHardState {
        let fields = try fields(record, required: 3)
        return WALHardState(term: fields.numbers.0, vote: MemberID(fields.numbers.1), commit: fields.numbers.2)
    }

    package func snapshot(_ record: WALRecord) throws(LogDamage) -> WALSnapshotRecord {
        let fields = try fields(record, required: 2, bytesField: 3)
        return WALSnapshotRecord(index: fields.numbers.0, term: fields.numbers.1, confState: fields.bytes)
    }

    private struct DecodedFields {
        var numbers: (UInt64, UInt64, UInt64) = (0, 0, 0)
        var bytes: Bytes?
    }

    /// Decodes a record's integer fields 1 to `required`, and the optional bytes field `bytesField`. Field `mayLack` may be absent, and is
    /// then 0.
    private func fields(
        _ record: WALRecord, required: Int, mayLack: Int = 0, bytesField: Int = 0
    ) throws(LogDamage) -> DecodedFields {
        var found = DecodedFields()
        var seen = mayLack > 0 ? 1 << mayLack : 0
        let start = windowRange(record.data).lowerBound
        var walk = ProtobufFieldIterator(window.rawSpan.extracting(windowRange(record.data)))
        while let (field, value) = walk.next() {
            switch (field, value) {
            case (1, .number(let number)): found.numbers.0 = number
            case (2, .number(let number)): found.numbers.1 = number
            case (3, .number(let number)) where required == 3: found.numbers.2 = number
            case (bytesField, .bytes(let range)):
                found.bytes = Bytes(window.rawSpan.extracting((start + range.lowerBound)..<(start + range.upperBound)))
                continue
            default: throw undecodable(record)
            }
            seen |= 1 << field
        }
        guard !walk.malformed, seen == (2 << required) - 2 else { throw undecodable(record) }
        return found
    }

    private func undecodable(_ record: WALRecord) -> LogDamage {
        LogDamage(.malformed("a \(record.kind) record cannot be decoded"), file: file, offset: record.offset)
    }
}
