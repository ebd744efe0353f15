// The records of the write-ahead log as values, and their encoding as bytes. The format is etcd's, so one codec serves our own log,
// import and export:
//
//   frame  = length word (8 bytes LE) | record | zeros to a multiple of 8
//   length = record bytes in the low 56 bits; with p > 0 bytes of padding the top byte is 0x80 | p
//   record = protobuf {1 type, 2 crc, 3 data}
//
// One checksum chain runs over the data of all records in all segments. A record that is lost, swapped or taken from another log is
// therefore noticed.

import Primitives

package enum WALRecordKind: UInt64, Sendable {
    case metadata = 1
    case entry = 2
    case state = 3
    case crc = 4
    case snapshot = 5
}

/// The member and cluster a log belongs to. It is repeated at the head of each segment.
package struct WALMemberIdentity: Equatable, Sendable, CustomStringConvertible {
    package var member: MemberID
    package var cluster: ClusterID

    package init(member: MemberID, cluster: ClusterID) {
        self.member = member
        self.cluster = cluster
    }

    package var description: String { "member \(member) of cluster \(cluster)" }

    /// Reads the member and cluster IDs from the metadata record at the start of a segment; nil if there is no valid one.
    package init?(segment head: Bytes) {
        var reader = WALSegmentReader(head, file: "", isLast: true, continuing: nil)
        // Errors are ignored here; damage is reported later, when the whole segment is replayed.
        while let record = try? reader.next() {
            guard record.kind == .metadata else { continue }
            guard let found = try? reader.identity(record) else { return nil }
            self = found
            return
        }
        return nil
    }
}

/// One raft entry. `kind` is raftpb's EntryType: 0 normal, 1 conf change, 2 conf change v2.
package struct WALEntry: Equatable, Sendable {
    package var term: Term
    package var index: LogIndex
    package var kind: UInt64
    package var data: Bytes?

    package init(term: Term, index: LogIndex, kind: UInt64 = 0, data: Bytes?) {
        self.term = term
        self.index = index
        self.kind = kind
        self.data = data
    }
}

/// Raft's hard state: term, vote and commit index.
package struct WALHardState: Equatable, Sendable {
    package var term: Term
    package var vote: MemberID
    package var commit: LogIndex

    package init(term: Term = 0, vote: MemberID = .none, commit: LogIndex = 0) {
        self.term = term
        self.vote = vote
        self.commit = commit
    }
}

/// A snapshot record: a snapshot covers everything up to this index. `confState` is an encoded raftpb.ConfState; it is nil in logs of etcd
/// 3.4 and in the first record.
package struct WALSnapshotRecord: Equatable, Sendable {
    package var index: LogIndex
    package var term: Term
    package var confState: Bytes?

    package init(index: LogIndex = 0, term: Term = 0, confState: Bytes? = nil) {
        self.index = index
        self.term = term
        self.confState = confState
    }

    /// Makes etcd refuse to replay the log from its beginning, where it expects term 0 (ADR 10). Covey ignores it.
    package static let replayGuard = WALSnapshotRecord(index: 0, term: 1)
}

/// A random number, chosen per WAL, that is written at the start of each flush. Clients never see it, so they cannot forge a flush boundary
/// inside a value and mislead crash recovery (see `TornWriteDetector`).
package struct WALFlushMarker: Equatable, Sendable {
    /// The protobuf tag of the marker (field 15, fixed64). It is stored inside a snapshot record's ConfState, where etcd skips unknown
    /// fields.
    private static let tag: UInt8 = 15 << 3 | 1
    private static let byteCount = 9
    /// The bytes that precede the random number in its snapshot record: index 0, term 0, the ConfState's length, and `tag`.
    private static let head: Bytes = [0x08, 0, 0x10, 0, 0x1a, UInt8(byteCount), tag]

    package let bytes: Bytes

    package init(_ number: UInt64) {
        bytes = [WALFlushMarker.tag] + (0..<8).map { UInt8(truncatingIfNeeded: number >> (8 * UInt64($0))) }
    }

    /// Extracts the flush marker from the data of a snapshot record; nil for an ordinary snapshot record.
    init?(recordData data: RawSpan) {
        guard data.byteCount == WALFlushMarker.head.count - 1 + WALFlushMarker.byteCount else { return nil }
        let found = Bytes(data)
        guard found.starts(with: WALFlushMarker.head) else { return nil }
        bytes = Bytes(found.suffix(WALFlushMarker.byteCount))
    }
}

/// Appends framed WAL records to a buffer, and maintains the running CRC that links them.
package struct WALEncoder: Sendable {
    private var crc: CRC32C
    private var head: Bytes = []

    /// The checksum of everything encoded so far.
    package var checksum: UInt32 { crc.value }

    /// `checksum`: 0 for a new log; to append to an existing log, the final checksum from replaying it.
    package init(continuing checksum: UInt32 = 0) { crc = CRC32C(checksum) }

    /// Appends a checksum record, which begins every segment and every flush of Covey's own log (see `TornWriteDetector`).
    package static func appendChecksum(_ checksum: UInt32, to buffer: inout Bytes) {
        appendFrame(kind: .crc, checksum: checksum, head: [], payload: nil, hasData: false, to: &buffer)
    }

    package mutating func append(_ identity: WALMemberIdentity, to buffer: inout Bytes) {
        head.removeAll(keepingCapacity: true)
        head.appendField(1, number: identity.member.rawValue)
        head.appendField(2, number: identity.cluster.rawValue)
        append(.metadata, payload: nil, to: &buffer)
    }

    package mutating func append(_ entry: WALEntry, to buffer: inout Bytes) {
        appendEntry(term: entry.term, index: entry.index, kind: entry.kind, data: entry.data, to: &buffer)
    }

    package mutating func appendEntry(
        term: Term, index: LogIndex, kind: UInt64, data: Bytes?, to buffer: inout Bytes
    ) {
        head.removeAll(keepingCapacity: true)
        head.appendField(1, number: kind)
        head.appendField(2, number: term)
        head.appendField(3, number: index)
        if let data {
            head.append(4 << 3 | 2)
            head.appendVarint(UInt64(data.count))
        }
        append(.entry, payload: data, to: &buffer)
    }

    package mutating func append(_ state: WALHardState, to buffer: inout Bytes) {
        head.removeAll(keepingCapacity: true)
        head.appendField(1, number: state.term)
        head.appendField(2, number: state.vote.rawValue)
        head.appendField(3, number: state.commit)
        append(.state, payload: nil, to: &buffer)
    }

    package mutating func append(_ snapshot: WALSnapshotRecord, to buffer: inout Bytes) {
        head.removeAll(keepingCapacity: true)
        head.appendField(1, number: snapshot.index)
        head.appendField(2, number: snapshot.term)
        if let confState = snapshot.confState { head.appendField(3, bytes: confState) }
        append(.snapshot, payload: nil, to: &buffer)
    }

    /// Appends the flush marker, which follows the checksum record at the start of a flush (see `TornWriteDetector`). etcd reads it as a
    /// harmless snapshot record at index 0.
    package mutating func append(_ stamp: WALFlushMarker, to buffer: inout Bytes) {
        append(WALSnapshotRecord(confState: stamp.bytes), to: &buffer)
    }

    /// Appends one record whose data is `head` followed by `payload`, and updates the running checksum.
    private mutating func append(_ kind: WALRecordKind, payload: Bytes?, to buffer: inout Bytes) {
        crc.update(head)
        if let payload { crc.update(payload) }
        WALEncoder.appendFrame(
            kind: kind, checksum: crc.value, head: head, payload: payload, hasData: true, to: &buffer)
    }

    private static func appendFrame(
        kind: WALRecordKind, checksum: UInt32, head: Bytes, payload: Bytes?, hasData: Bool, to buffer: inout Bytes
    ) {
        let dataBytes = head.count + (payload?.count ?? 0)
        var recordBytes = 3 + varintBytes(UInt64(checksum))
        if hasData { recordBytes += 1 + varintBytes(UInt64(dataBytes)) + dataBytes }
        let padding = (8 - recordBytes % 8) % 8
        buffer.appendLittleEndian(WALLengthField.lengthWord(recordBytes: recordBytes))
        buffer.appendField(1, number: kind.rawValue)
        buffer.appendField(2, number: UInt64(checksum))
        if hasData {
            buffer.append(3 << 3 | 2)
            buffer.appendVarint(UInt64(dataBytes))
            buffer.append(contentsOf: head)
            if let payload { buffer.append(contentsOf: payload) }
        }
        for _ in 0..<padding { buffer.append(0) }
    }

    private static func varintBytes(_ number: UInt64) -> Int {
        number == 0 ? 1 : (70 - number.leadingZeroBitCount) / 7
    }
}

/// Encodes and decodes the 8-byte length field that precedes each WAL record.
package enum WALLengthField {
    package static let wordBytes = 8

    package static func lengthWord(recordBytes: Int) -> UInt64 {
        let padding = UInt64((8 - recordBytes % 8) % 8)
        let word = UInt64(recordBytes)
        return padding == 0 ? word : word | (0x80 | padding) << 56
    }

    /// Decodes a length field into the sizes of the record and of its padding.
    package static func parse(_ word: UInt64) -> (recordBytes: Int, padding: Int) {
        let padding = word >> 63 == 0 ? 0 : Int((word >> 56) & 7)
        return (Int(word & 0x00ff_ffff_ffff_ffff), padding)
    }
}
