// Rebuilds a member's state from its log records: identity, last hard state, and the entries after the snapshot. Segments are fed
// oldest first and chunk by chunk, so that only the entries stay in memory.

import Primitives

package struct WALReplay: Sendable {
    private static let confChangeKind: UInt64 = 1

    /// The snapshot from which the replay starts. Entries up to its index are skipped.
    package let start: WALSnapshotRecord
    package private(set) var identity: WALMemberIdentity?
    package private(set) var state: WALHardState?
    package private(set) var entries: [WALEntry] = []
    /// The term of the entry at the snapshot's position, if the log still contains it.
    private var termAtStart: Term?
    /// All snapshot records so far, in order.
    package private(set) var snapshots: [WALSnapshotRecord] = []
    /// The index of the last entry read, even if the snapshot covers that entry.
    package private(set) var lastIndex: LogIndex = 0
    package private(set) var checksum: UInt32?
    /// The random marker that Covey writes with each flush, so that recovery can distinguish real flush boundaries from records forged
    /// inside a client's value (see `WALFlushMarker`). Nil if the WAL has none, as with etcd's.
    package private(set) var stamp: WALFlushMarker?
    /// How and where the last segment ended.
    package private(set) var end = WALSegmentReader.EndState.clean
    package private(set) var validEnd = 0
    package private(set) var lastFile = ""
    private var startFound = false
    private var reader: WALSegmentReader?

    package init(from start: WALSnapshotRecord) { self.start = start }

    /// Starts reading a segment of `count` bytes. Then call `advance`, and `supply` the byte range it returns, until it returns nil.
    package mutating func begin(_ file: String, count: Int, isLast: Bool, windowBytes: Int = WALSegmentReader.windowBytes) {
        reader = WALSegmentReader(file, count: count, isLast: isLast, continuing: checksum, stamp: stamp, windowBytes: windowBytes)
    }

    /// Replays a segment that is entirely in memory. `windowBytes` sets the chunk size and does not affect the result.
    package mutating func read(
        _ bytes: Bytes, file: String, isLast: Bool, windowBytes: Int = WALSegmentReader.windowBytes
    ) throws(LogDamage) {
        begin(file, count: bytes.count, isLast: isLast, windowBytes: windowBytes)
        while let wanted = try advance() { supply(Bytes(bytes[wanted])) }
    }

    package mutating func supply(_ bytes: Bytes) { reader?.supply(bytes) }

    /// Replays the records supplied so far. Returns the byte range to `supply` next; nil at the end of the segment.
    package mutating func advance() throws(LogDamage) -> Range<Int>? {
        guard var reader else { unreachable("no segment was begun") }
        // Take the reader out of the property, so that its buffer is uniquely referenced and is not copied on write.
        self.reader = nil
        while let record = try reader.next() { try replayRecord(record, reader) }
        if let wanted = reader.wanted {
            self.reader = reader
            return wanted
        }
        checksum = reader.checksum
        stamp = reader.stamp
        end = reader.end ?? .clean
        validEnd = reader.validEnd
        lastFile = reader.file
        return nil
    }

    private mutating func replayRecord(_ record: WALRecord, _ reader: WALSegmentReader) throws(LogDamage) {
        switch record.kind {
        case .crc: break
        case .metadata: try note(reader.identity(record), reader.file, record.offset)
        case .entry: try note(reader.entry(record), reader.file, record.offset)
        case .state: state = try reader.state(record)
        case .snapshot:
            let snapshot = try reader.snapshot(record)
            if snapshot.index == 0, let stamp = reader.stamp, snapshot.confState == stamp.bytes { return }
            if snapshot == .replayGuard { return }
            snapshots.append(snapshot)
            guard snapshot.index == start.index else { return }
            guard snapshot.term == start.term else { throw notFound(reader.file, record.offset) }
            // If the log has no entry matching the snapshot, the snapshot came from the leader and replaces all entries read so far. (The
            // record of a local snapshot always follows the entry at its index.) A repeated record replaces nothing.
            if start.index > 0, termAtStart != start.term { entries.removeAll() }
            (startFound, termAtStart) = (true, start.term)
        }
    }

    /// Must be called after the last segment.
    package func finish() throws(LogDamage) {
        guard identity != nil else { throw LogDamage(.noIdentity, file: lastFile, offset: 0) }
        guard startFound else { throw notFound(lastFile, validEnd) }
        let last = max(start.index, entries.last?.index ?? 0)
        if let state, state.commit > last {
            throw LogDamage(.commitBeyondEnd(commit: state.commit, last: last), file: lastFile, offset: validEnd)
        }
    }

    private mutating func note(_ found: WALMemberIdentity, _ file: String, _ offset: Int) throws(LogDamage) {
        if let identity, identity != found {
            throw LogDamage(.identity(expected: identity, found: found), file: file, offset: offset)
        }
        identity = found
    }

    /// A later entry with the same index replaces the earlier one and everything after it, as in raft.
    private mutating func note(_ entry: WALEntry, _ file: String, _ offset: Int) throws(LogDamage) {
        lastIndex = entry.index
        guard entry.index > start.index else {
            termAtStart = entry.index == start.index ? entry.term : nil
            entries.removeAll()
            return
        }
        let position = entry.index - start.index - 1
        guard position <= UInt64(entries.count) else {
            throw LogDamage(
                .gap(after: start.index + UInt64(entries.count), found: entry.index), file: file, offset: offset)
        }
        if position < UInt64(entries.count) {
            // Committed entries cannot be replaced, and a leader writes each index only once. Only etcd's --force-new-cluster replaces
            // uncommitted ones within their term, with changes of the membership.
            let old = entries[Int(position)]
            let settled = entry.index <= state?.commit ?? 0 || entry.term == old.term && entry.kind != Self.confChangeKind
            guard !settled || entry == old else {
                throw LogDamage(.rewritten(index: entry.index), file: file, offset: offset)
            }
            entries.removeSubrange(Int(position)...)
        }
        entries.append(entry)
    }

    private func notFound(_ file: String, _ offset: Int) -> LogDamage {
        LogDamage(.snapshotNotFound(index: start.index, term: start.term), file: file, offset: offset)
    }
}
