// Collects consecutive entries from the segments of a WAL that is in use, and verifies their checksums. Unlike a replay, it need not read
// on to see whether an entry was overwritten later, because the caller knows each entry's term. It stops at the last wanted entry, so it
// never interprets a record that is still being written.

import Primitives

package struct WALEntryScan: Sendable {
    /// Where an entry's record is, so that a later scan can start there instead of at the beginning of the segment.
    package struct Position: Sendable {
        package let index: LogIndex
        package let segment: UInt64
        let offset: Int
        let checksum: UInt32?
    }

    package let after: LogIndex
    /// The entry at `after`, if the segments contain it.
    package private(set) var previous: WALEntry?
    package private(set) var entries: [WALEntry] = []
    /// The position of the last entry that was collected, or the one to start at.
    package private(set) var position: Position?
    private let term: @Sendable (LogIndex) -> Term?
    private var bytesLeft: Int

    /// Collects the entries after `after` until they reach `bytesMax`, or `term` returns nil. `position` must not be beyond `after`.
    package init(after: LogIndex, bytesMax: Int, from position: Position?, term: @escaping @Sendable (LogIndex) -> Term?) {
        (self.after, bytesLeft, self.position, self.term) = (after, bytesMax, position, term)
    }

    private var next: LogIndex { after + LogIndex(entries.count) + 1 }
    package var isComplete: Bool { bytesLeft <= 0 || term(next) == nil }

    /// Scans the segment with this sequence number, which has `count` bytes. Segments must be passed in order.
    package mutating func scan(segment: UInt64, file: String, count: Int, read: (Range<Int>) throws -> Bytes) throws {
        var reader = WALSegmentReader(file, count: count, isLast: false, continuing: nil)
        if let position, position.segment == segment, position.offset < count {
            reader.seek(to: position.offset, checksum: position.checksum)
        }
        while !isComplete, reader.end == nil {
            if let wanted = reader.wanted { reader.supply(try read(wanted)) }
            let checksum = reader.checksum
            guard let record = try reader.next(), record.kind == .entry else { continue }
            let entry = try reader.entry(record)
            guard entry.term == term(entry.index) else { continue }
            if entry.index == after { previous = entry }
            guard entry.index == next else { continue }
            entries.append(entry)
            bytesLeft -= record.end - record.offset
            position = Position(index: entry.index, segment: segment, offset: record.offset, checksum: checksum)
        }
    }
}
