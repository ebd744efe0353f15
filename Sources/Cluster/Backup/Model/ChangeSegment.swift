// The content of a change segment: a few seconds of changes, for point-in-time restore between full backups. It holds every put and delete
// in watch order with the time at which each was observed, and the changes of leases, users and roles.
//
//     covey-changes 1\n                                                     then records: kind, length (varint), payload
//     'H' JSON: cluster, clusterID, host, coveyVersion                       the first record
//     'T' nanoseconds since 1970 (8 bytes, big endian)                      the time of the following puts and deletions
//     'P' mvccpb.KeyValue                                                   a put, as it is stored
//     'D' mvccpb.KeyValue                                                   a deletion: key and mod_revision
//     'S' coveypb.State                                                     follows the changes up to its revision
//     'L' lease id, seconds it was granted for (8 bytes each)               release 0.1 wrote this in place of 'S'
//     'E' first revision, last revision, number of P and D (8 bytes each)   the last record
//
// All changes of one revision are in the same segment.

import JSON
import Primitives
import Protobuf

package struct ChangeRecord: Equatable, Sendable {
    package enum Kind: Equatable, Sendable { case put, delete }

    package var kind: Kind
    package var revision: Int64
    /// The encoded mvccpb.KeyValue.
    package var pair: [UInt8]

    package init(_ kind: Kind, revision: Int64, pair: [UInt8]) {
        self.kind = kind
        self.revision = revision
        self.pair = pair
    }
}

enum ChangeSegmentFormat {
    static let magic = Array("covey-changes 1\n".utf8)
    /// No client request can be this large, so a longer record indicates corruption.
    static let recordBytesMax = 256 << 20

    /// Decodes the varint length at `at`, and returns the range of the payload that follows, which may extend beyond `bytes`. Nil if the
    /// length is incomplete or invalid.
    static func payload(_ bytes: [UInt8], _ at: Int) -> Range<Int>? {
        var (at, length, shift) = (at, 0, 0)
        while at < bytes.count, shift < 35 {
            let byte = bytes[at]
            at += 1
            length |= Int(byte & 0x7f) << shift
            if byte < 0x80 { return at..<at + length }
            shift += 7
        }
        return nil
    }
}

/// Collects changes until the segment is written. Revisions ascend, and all changes of one revision are added together.
package struct ChangeSegmentWriter: Sendable {
    package private(set) var bytes: [UInt8]
    package let first: Int64
    /// One less than `first` until a revision is added.
    package private(set) var last: Int64
    package private(set) var isEmpty = true
    private var count: UInt64 = 0
    private var timestamp: BackupTimestamp?

    package init(_ timeline: BackupTimeline, after revision: Int64, host: String, coveyVersion: String) {
        (first, last) = (revision + 1, revision)
        bytes = ChangeSegmentFormat.magic
        let head: JSONValue = .object([
            .init("cluster", .string(timeline.cluster)), .init("clusterID", .string(ClusterIDText.text(timeline.id))),
            .init("host", .string(host)), .init("coveyVersion", .string(coveyVersion)),
        ])
        append("H", Array(head.text().utf8))
    }

    package mutating func add(_ state: CoveyPB.State) {
        invariant(state.revision <= last, "the state of revision \(state.revision) follows revision \(last)")
        append("S", state.encoded())
        isEmpty = false
    }

    /// Adds the changes of one revision.
    package mutating func add(_ changes: [ChangeRecord], timestamp moment: BackupTimestamp) {
        guard let revision = changes.first?.revision else { return }
        invariant(revision > last, "revision \(revision) follows \(last)")
        if moment != timestamp {
            append("T", Self.number(moment.nanoseconds))
            timestamp = moment
        }
        for change in changes {
            invariant(change.revision == revision, "a batch mixes revisions \(revision) and \(change.revision)")
            append(change.kind == .put ? "P" : "D", change.pair)
        }
        count += UInt64(changes.count)
        (last, isEmpty) = (revision, false)
    }

    /// Adds whole revisions as a member sends them, which is also the file format (`P` and `D`). They are copied unchanged, in runs between
    /// timestamps. `timestamp`: returns a revision's timestamp, and the last revision with the same timestamp.
    package mutating func add(
        records: [UInt8], timestamp moment: (Int64) -> (moment: BackupTimestamp, through: Int64)
    ) throws(ChangeSegmentCorruption) {
        let all = records.rawSpan
        // The records from `start` to `at` are not copied yet.
        var (start, at) = (0, 0)
        var through: Int64 = 0
        while at < records.count {
            let kind = records[at]
            guard kind == 0x50 || kind == 0x44, let payload = ChangeSegmentFormat.payload(records, at + 1),
                payload.upperBound <= records.count
            else { throw ChangeSegmentCorruption("the member sent an invalid change record") }
            let revision = try Self.revision(of: all.extracting(payload))
            guard revision > last || revision == last && at > 0 else {
                throw ChangeSegmentCorruption("revision \(revision) follows \(last)")
            }
            if revision > through {
                let found = moment(revision)
                if found.moment != timestamp {
                    bytes.append(all.extracting(start..<at))
                    start = at
                    append("T", Self.number(found.moment.nanoseconds))
                    timestamp = found.moment
                }
                through = found.through
            }
            (last, isEmpty) = (revision, false)
            count += 1
            at = payload.upperBound
        }
        bytes.append(all.extracting(start..<at))
    }

    private static func revision(of pair: RawSpan) throws(ChangeSegmentCorruption) -> Int64 {
        do {
            let pair = try KeyValueView(decoding: pair)
            if !pair.key.isEmpty { return pair.modRevision }
        } catch { throw ChangeSegmentCorruption("a change cannot be decoded") }
        throw ChangeSegmentCorruption("a change has no key")
    }

    /// Returns the whole segment.
    package mutating func finish() -> [UInt8] {
        append("E", Self.number(first) + Self.number(last) + Self.number(Int64(count)))
        return bytes
    }

    private mutating func append(_ kind: Unicode.Scalar, _ payload: [UInt8]) {
        bytes.append(UInt8(kind.value))
        bytes.appendVarint(UInt64(payload.count))
        bytes.append(contentsOf: payload)
    }

    private static func number(_ value: Int64) -> [UInt8] { (0..<8).map { UInt8(truncatingIfNeeded: value >> Int64(56 - 8 * $0)) } }
}

/// Why a segment cannot be used.
package struct ChangeSegmentCorruption: Error, Equatable, Sendable, CustomStringConvertible {
    package var what: String
    package init(_ what: String) { self.what = what }
    package var description: String { "the change segment is corrupt: \(what)" }
}

/// Parses a segment incrementally. `next` returns nil when it needs more bytes; `finish` throws if the segment is incomplete.
package struct ChangeSegmentReader: Sendable {
    package enum Record: Equatable, Sendable {
        case lease(id: Int64, grantedSeconds: Int64)
        case state(CoveyPB.State)
        case change(ChangeRecord, timestamp: BackupTimestamp)
    }

    private let header: ChangeSegmentHeader
    private var bytes: [UInt8] = []
    private var start = 0
    private var hasBegun = false
    private var hasHead = false
    private var isOver = false
    private var timestamp = BackupTimestamp(nanoseconds: 0)
    private var count: Int64 = 0
    private var last: Int64

    package init(_ header: ChangeSegmentHeader) { (self.header, last) = (header, header.first - 1) }

    package mutating func feed(_ more: RawSpan) {
        bytes.append(more)
    }

    package mutating func next() throws(ChangeSegmentCorruption) -> Record? {
        if !hasBegun {
            guard bytes.count >= ChangeSegmentFormat.magic.count else { return nil }
            guard bytes.starts(with: ChangeSegmentFormat.magic) else { throw ChangeSegmentCorruption("its format marker is missing") }
            start = ChangeSegmentFormat.magic.count
            hasBegun = true
        }
        while let (kind, payload) = try record() {
            if isOver { throw ChangeSegmentCorruption("there is data after its end") }
            if let found = try decode(kind, payload) { return found }
        }
        return nil
    }

    package func finish() throws(ChangeSegmentCorruption) {
        guard isOver, start == bytes.count else { throw ChangeSegmentCorruption("its end is missing") }
    }

    /// Removes the next whole record from the front and returns it.
    private mutating func record() throws(ChangeSegmentCorruption) -> (kind: UInt8, payload: [UInt8])? {
        var at = start
        guard at < bytes.count else {
            bytes.removeAll(keepingCapacity: true)
            start = 0
            return nil
        }
        let kind = bytes[at]
        at += 1
        var (length, shift): (UInt64, UInt64) = (0, 0)
        while true {
            guard at < bytes.count else { return nil }
            let byte = bytes[at]
            at += 1
            length |= UInt64(byte & 0x7f) << shift
            if byte < 0x80 { break }
            shift += 7
            guard shift < 35 else { throw ChangeSegmentCorruption("a record has an invalid length") }
        }
        guard length <= UInt64(ChangeSegmentFormat.recordBytesMax) else { throw ChangeSegmentCorruption("a record has \(length) bytes") }
        guard bytes.count - at >= Int(length) else { return nil }
        let payload = Array(bytes[at..<at + Int(length)])
        start = at + Int(length)
        bytes.dropSentPrefix(&start)
        return (kind, payload)
    }

    private mutating func decode(_ kind: UInt8, _ payload: [UInt8]) throws(ChangeSegmentCorruption) -> Record? {
        guard hasHead || kind == 0x48 else { throw ChangeSegmentCorruption("its header is missing") }
        switch kind {
        case 0x48:  // H
            // A payload that is not JSON fails the check below.
            let head = try? JSONValue(parsing: payload)
            guard !hasHead, head?["cluster"]?.string == header.timeline.cluster,
                head?["clusterID"]?.string == ClusterIDText.text(header.timeline.id)
            else { throw ChangeSegmentCorruption("it belongs to another cluster") }
            hasHead = true
            return nil
        case 0x54:  // T
            timestamp = BackupTimestamp(nanoseconds: try numbers(payload, 1)[0])
            return nil
        case 0x4c:  // L
            let values = try numbers(payload, 2)
            return .lease(id: values[0], grantedSeconds: values[1])
        case 0x53:  // S
            guard let state = try? CoveyPB.State(decoding: payload) else { throw ChangeSegmentCorruption("a state cannot be decoded") }
            return .state(state)
        case 0x50, 0x44:  // P, D
            return .change(try change(kind == 0x50 ? .put : .delete, payload), timestamp: timestamp)
        case 0x45:  // E
            let values = try numbers(payload, 3)
            guard values == [header.first, header.last, count], last == header.last else {
                throw ChangeSegmentCorruption(
                    "it has \(count) changes up to revision \(last), but should have \(values[2]) up to \(values[1])")
            }
            isOver = true
            return nil
        default: throw ChangeSegmentCorruption("a record of kind \(kind) is not known; a newer version of Covey may read it")
        }
    }

    private mutating func change(_ kind: ChangeRecord.Kind, _ payload: [UInt8]) throws(ChangeSegmentCorruption) -> ChangeRecord {
        guard let pair = try? KeyValue(decoding: payload), !pair.key.isEmpty else {
            throw ChangeSegmentCorruption("a change cannot be decoded")
        }
        guard pair.modRevision >= max(last, header.first), pair.modRevision <= header.last else {
            throw ChangeSegmentCorruption("revision \(pair.modRevision) follows \(last)")
        }
        last = pair.modRevision
        count += 1
        return ChangeRecord(kind, revision: last, pair: payload)
    }

    private func numbers(_ payload: [UInt8], _ count: Int) throws(ChangeSegmentCorruption) -> [Int64] {
        guard payload.count == 8 * count else {
            throw ChangeSegmentCorruption("a record has \(payload.count) bytes instead of \(8 * count)")
        }
        return (0..<count).map { i in payload[8 * i..<8 * i + 8].reduce(0) { $0 << 8 | Int64($1) } }
    }
}
