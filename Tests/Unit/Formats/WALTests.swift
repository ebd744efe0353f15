import Formats
import Primitives
import TestSupport
import Testing

@Suite struct WALTests {
    @Test(arguments: FormatRecordings.readable) func `the recorded log decodes to the recorded records`(version: String) throws {
        var reader = WALSegmentReader(try FormatRecordings.file("\(version).wal"), file: "w", isLast: true, continuing: nil)
        for row in try FormatRecordings.table("\(version).wal.records") {
            let record = try #require(try reader.next())
            #expect("\(record.offset)" == row[0])
            #expect("\(record.kind)" == row[1])
            #expect("\(record.recordBytes) \(record.padding)" == "\(row[2]) \(row[3])")
            #expect("\(record.checksum)" == row[4])
        }
        #expect(try reader.next() == nil)
        #expect(reader.end == .clean)
    }

    @Test(arguments: FormatRecordings.versions) func `the recorded log is re-encoded byte for byte`(version: String) throws {
        let recorded = try FormatRecordings.file("\(version).wal")
        var reader = WALSegmentReader(recorded, file: "w", isLast: true, continuing: nil)
        var encoder = WALEncoder()
        var written: Bytes = []
        while let record = try reader.next() {
            switch record.kind {
            case .crc: WALEncoder.appendChecksum(encoder.checksum, to: &written)
            case .metadata: encoder.append(try reader.identity(record), to: &written)
            case .entry: encoder.append(try reader.entry(record), to: &written)
            case .state: encoder.append(try reader.state(record), to: &written)
            case .snapshot: encoder.append(try reader.snapshot(record), to: &written)
            }
        }
        #expect(written == Array(recorded[..<reader.validEnd]))
        #expect(recorded.rawSpan.byteCount - written.count < 8)
    }

    @Test(arguments: FormatRecordings.readable) func `a replay finds identity, state and entries`(version: String) throws {
        let recorded = try FormatRecordings.file("\(version).wal")
        var replay = WALReplay(from: WALSnapshotRecord())
        try replay.read(recorded, file: "w", isLast: true)
        try replay.finish()
        #expect(replay.identity?.member.description == "b71f75320dc06a6c")
        #expect(replay.entries.map(\.index) == Array(1...replay.lastIndex))
        #expect(
            replay.snapshots.map(\.index)
                == [0, 11, 22].filter { $0 <= replay.lastIndex }.filter {
                    index in replay.snapshots.contains { $0.index == index }
                })
        let state = try #require(replay.state)
        #expect(state.commit <= replay.lastIndex && state.term == 2)

        var later = WALReplay(from: WALSnapshotRecord(index: 11, term: 2))
        try later.read(recorded, file: "w", isLast: true)
        try later.finish()
        #expect(later.entries == Array(replay.entries.dropFirst(11)))
        #expect(later.state == replay.state)

        var wrong = WALReplay(from: WALSnapshotRecord(index: 11, term: 1))
        #expect(throws: LogDamage.self) { try wrong.read(recorded, file: "w", isLast: true) }
        var unknown = WALReplay(from: WALSnapshotRecord(index: 5, term: 2))
        try unknown.read(recorded, file: "w", isLast: true)
        #expect(throws: LogDamage.self) { try unknown.finish() }
    }

    @Test(arguments: FormatRecordings.readable) func `snap files are decoded and re-encoded byte for byte`(version: String)
        throws
    {
        let names = version == "3.5.1" ? ["000000000000000b", "0000000000000016"] : ["000000000000000b"]
        for index in names {
            let bytes = try FormatRecordings.file("\(version).0000000000000002-\(index).snap")
            let snapshot = try SnapFile(decoding: bytes, file: "s")
            #expect(snapshot.name.description == "0000000000000002-\(index).snap")
            #expect(String(decoding: try #require(snapshot.data), as: UTF8.self).contains("peerURLs"))
            #expect(snapshot.encoded() == bytes)
        }
    }

    @Test func `a snap file with any byte changed or truncated is refused`() throws {
        let bytes = try FormatRecordings.file("3.5.1.0000000000000002-000000000000000b.snap")
        let good = try SnapFile(decoding: bytes, file: "s")
        for i in TestScale.some(bytes.indices, quicklyEvery: 19) {
            var bad = bytes
            bad[i] ^= 1 << UInt8(i % 8)
            // A changed byte in an unknown position may leave the content as it was, never change it.
            if let read = try? SnapFile(decoding: bad, file: "s") { #expect(read == good) }
        }
        for length in stride(from: 0, to: bytes.count, by: 13) {
            #expect(throws: LogDamage.self) { try SnapFile(decoding: Array(bytes[..<length]), file: "s") }
        }
    }

    @Test(arguments: [
        ("0000000000000001-00000000000000ff.wal", 1, 255), ("ffffffffffffffff-0000000000000000.wal", UInt64.max, 0),
    ]) func `segment names`(text: String, sequence: UInt64, index: UInt64) {
        #expect(WALSegmentName(text) == WALSegmentName(sequence: sequence, firstIndex: index))
        #expect(WALSegmentName(sequence: sequence, firstIndex: index).description == text)
    }

    @Test(arguments: [
        "0.tmp", "0000000000000001-00000000000000ff.wal.broken", "1-2.wal", "x.snap",
        "+000000000000001-00000000000000ff.wal",
    ])
    func `other file names are not segment names`(text: String) { #expect(WALSegmentName(text) == nil) }

    // MARK: Torn writes and damage

    /// Three flushes as our log writes them: each opens with a checksum record.
    struct Sample {
        var bytes: Bytes = []
        /// Start of each record, and of the end.
        var starts: [Int] = []
        var flushes: [Int] = []
        var entryBytes = 0

        init(entryBytes: Int = 700, zeroTail: Int = 4096, stamp: WALFlushMarker? = nil, value: (Int) -> Bytes? = { _ in nil }) {
            var encoder = WALEncoder()
            func note(_ sample: inout Sample) { sample.starts.append(sample.bytes.count) }
            note(&self)
            WALEncoder.appendChecksum(0, to: &bytes)
            note(&self)
            encoder.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &bytes)
            note(&self)
            encoder.append(WALSnapshotRecord(), to: &bytes)
            var index: LogIndex = 0
            for flush in 0..<3 {
                flushes.append(bytes.count)
                note(&self)
                WALEncoder.appendChecksum(encoder.checksum, to: &bytes)
                if let stamp {
                    note(&self)
                    encoder.append(stamp, to: &bytes)
                }
                for _ in 0..<3 {
                    index += 1
                    note(&self)
                    let data = value(flush) ?? Bytes((0..<entryBytes).map { UInt8(truncatingIfNeeded: $0 &* 7 &+ 1 | 1) })
                    encoder.append(WALEntry(term: 1, index: index, data: data), to: &bytes)
                }
                note(&self)
                encoder.append(WALHardState(term: 1, vote: MemberID(1), commit: LogIndex(flush * 3)), to: &bytes)
            }
            note(&self)
            bytes += Bytes(repeating: 0, count: zeroTail)
        }

        var end: Int { starts[starts.count - 1] }
    }

    /// Replays the segment whole, and through windows smaller than a record and than a sector. All results must be equal.
    static func replay(_ bytes: Bytes, isLast: Bool = true) throws -> WALReplay {
        func read(_ windowBytes: Int) -> Result<WALReplay, any Error> {
            Result {
                var replay = WALReplay(from: WALSnapshotRecord())
                try replay.read(bytes, file: "w", isLast: isLast, windowBytes: windowBytes)
                return replay
            }
        }
        let whole = read(bytes.count)
        for windowBytes in [1, 100, 1000] {
            switch (whole, read(windowBytes)) {
            case (.success(let whole), .success(let chunks)):
                #expect(chunks.entries == whole.entries && chunks.state == whole.state, "window of \(windowBytes)")
                #expect(chunks.snapshots == whole.snapshots && chunks.identity == whole.identity, "window of \(windowBytes)")
                #expect((chunks.validEnd, chunks.end) == (whole.validEnd, whole.end), "window of \(windowBytes)")
                #expect((chunks.checksum, chunks.lastIndex) == (whole.checksum, whole.lastIndex), "window of \(windowBytes)")
            case (.failure(let whole), .failure(let chunks)): #expect("\(chunks)" == "\(whole)", "window of \(windowBytes)")
            case (let whole, let chunks): Issue.record("window of \(windowBytes): \(chunks), not \(whole)")
            }
        }
        return try whole.get()
    }

    /// The entries that remain after a snapshot, in a log with these entries (index, term) followed by the snapshot record.
    private func entries(_ written: [(LogIndex, Term)], behind snapshot: WALSnapshotRecord) throws -> [LogIndex] {
        var encoder = WALEncoder()
        var bytes: Bytes = []
        WALEncoder.appendChecksum(0, to: &bytes)
        encoder.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &bytes)
        encoder.append(WALSnapshotRecord(), to: &bytes)
        for (index, term) in written { encoder.append(WALEntry(term: term, index: index, kind: 0, data: [1]), to: &bytes) }
        encoder.append(snapshot, to: &bytes)
        var replay = WALReplay(from: snapshot)
        try replay.read(bytes, file: "w", isLast: true)
        try replay.finish()
        return replay.entries.map(\.index)
    }

    @Test func `a local snapshot keeps later entries, and a received one drops conflicting entries`() throws {
        let own: [(LogIndex, Term)] = [(1, 1), (2, 1), (3, 1), (4, 1)]
        #expect(try entries(own, behind: WALSnapshotRecord(index: 3, term: 1)) == [4])
        #expect(try entries(own, behind: WALSnapshotRecord(index: 3, term: 2)) == [])
        #expect(try entries([], behind: WALSnapshotRecord(index: 9, term: 2)) == [])
    }

    @Test func `an overwritten entry drops all later ones, also before the snapshot`() throws {
        let written: [(LogIndex, Term)] = [(1, 1), (2, 1), (3, 1), (4, 1), (2, 2), (3, 2)]
        #expect(try entries(written, behind: WALSnapshotRecord(index: 3, term: 2)) == [])
        #expect(try entries(written + [(4, 2)], behind: WALSnapshotRecord(index: 3, term: 2)) == [4])
        #expect(try entries(written, behind: WALSnapshotRecord(index: 2, term: 2)) == [3])
    }

    @Test(arguments: [nil, WALFlushMarker(7)])
    func `a file truncated at any byte keeps exactly its complete records`(stamp: WALFlushMarker?) throws {
        let sample = Sample(entryBytes: stamp == nil ? 700 : 50, stamp: stamp)
        for length in TestScale.some(sample.starts[1] + 1..<sample.end + 1, quicklyEvery: 19) {
            let replay = try WALTests.replay(Array(sample.bytes[..<length]))
            let whole = sample.starts.last { $0 <= length }!
            #expect(replay.validEnd == whole, "cut at \(length)")
            // A remnant of a length word that is all zeros looks like a clean end, which is equivalent.
            if length != whole { #expect(replay.end == .torn || sample.bytes[whole..<length].allSatisfy { $0 == 0 }) }
        }
    }

    @Test(arguments: [nil, WALFlushMarker(7)])
    func `a partly written last flush is truncated at its first missing sector`(stamp: WALFlushMarker?) throws {
        let sample = Sample(stamp: stamp)
        let start = sample.flushes[2]
        let sectors = Array((start + 511) / 512 * 512 / 512..<(sample.end + 511) / 512)
        for lost in 1..<(1 << sectors.count) {
            var bytes = sample.bytes
            for (bit, sector) in sectors.enumerated() where lost & (1 << bit) != 0 {
                for i in (sector * 512)..<((sector + 1) * 512) { bytes[i] = 0 }
            }
            let replay = try WALTests.replay(bytes)
            let firstLost = sectors[lost.trailingZeroBitCount] * 512
            #expect(
                replay.validEnd <= max(firstLost, start) && replay.validEnd >= start, "lost \(String(lost, radix: 2))")
            #expect(sample.starts.contains(replay.validEnd))
        }
    }

    @Test(arguments: [nil, WALFlushMarker(7)])
    func `a hole in data synced before a later flush is damage, not a torn write`(stamp: WALFlushMarker?) throws {
        let sample = Sample(stamp: stamp)
        for flush in 0..<2 {
            let first = (sample.flushes[flush] + 511) / 512
            let last = sample.flushes[flush + 1] / 512
            for sector in first..<last {
                var bytes = sample.bytes
                for i in (sector * 512)..<((sector + 1) * 512) { bytes[i] = 0 }
                #expect("sector \(sector)") { try WALTests.replay(bytes) } throws: { error in
                    guard let damage = error as? LogDamage else { return false }
                    if case .syncedDataAfter = damage.kind { return true }
                    return false
                }
            }
        }
    }

    /// Forged records that a client could put into a value. They are repeated at eight offsets, so that one copy is aligned in the log.
    private static func forged() -> Bytes {
        var value: Bytes = []
        for shift in 0..<8 {
            while value.count % 8 != shift { value.append(1) }
            WALEncoder.appendChecksum(99, to: &value)
            var encoder = WALEncoder(continuing: 99)
            encoder.append(WALFlushMarker(1), to: &value)
            encoder.append(WALEntry(term: 1, index: 1, data: [1, 2, 3]), to: &value)
            encoder.append(WALHardState(term: 1, vote: MemberID(1), commit: 1), to: &value)
        }
        return Bytes(repeating: 1, count: 1500) + value
    }

    @Test func `forged records in a torn value are not mistaken for the log's own`() throws {
        let forged = Self.forged()
        let sample = Sample(stamp: WALFlushMarker(7)) { $0 == 2 ? forged : nil }
        let start = sample.flushes[2]
        // Any one sector of the last flush is missing.
        for sector in (start + 511) / 512..<sample.end / 512 {
            var bytes = sample.bytes
            for i in (sector * 512)..<((sector + 1) * 512) { bytes[i] = 0 }
            let replay = try WALTests.replay(bytes)
            #expect(replay.end == .torn && replay.validEnd >= start && replay.validEnd <= sector * 512, "sector \(sector)")
        }
        // Without the stamp they cannot be distinguished, so the log is refused rather than truncated.
        var bytes = Sample { $0 == 2 ? forged : nil }.bytes
        for i in (start / 512 * 512 + 512)..<(start / 512 * 512 + 1024) { bytes[i] = 0 }
        #expect(throws: LogDamage.self) { try WALTests.replay(bytes) }
    }

    @Test(arguments: [nil, WALFlushMarker(7)])
    func `a flipped bit is never read as data and never truncates synced data`(stamp: WALFlushMarker?) throws {
        let sample = Sample(entryBytes: 90, stamp: stamp)
        let whole = try WALTests.replay(sample.bytes)
        for i in TestScale.some(0..<sample.end, quicklyEvery: 19) {
            for bit in stamp == nil ? 0..<8 : i % 8..<i % 8 + 1 {
                var bytes = sample.bytes
                bytes[i] ^= 1 << UInt8(bit)
                guard let replay = try? WALTests.replay(bytes), (try? replay.finish()) != nil else { continue }
                // Padding is not covered by the checksum, and field numbers of the record head may become unknown ones;
                // then nothing is lost. A changed length in the very last flush may look like a tear.
                let complete = replay.entries == whole.entries
                #expect(complete || replay.validEnd >= sample.flushes[2], "byte \(i) bit \(bit)")
                #expect(zip(replay.entries, whole.entries).allSatisfy { $0 == $1 }, "byte \(i) bit \(bit)")
            }
        }
    }

    @Test(arguments: [1, 2, 3] as [Term], [1, 0xb71f_7532_0dc0_6a6c] as [UInt64])
    func `a hard state whose type is damaged replaces no entry`(term: Term, vote: UInt64) throws {
        var (bytes, encoder) = (Bytes(), WALEncoder())
        WALEncoder.appendChecksum(0, to: &bytes)
        encoder.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &bytes)
        encoder.append(WALSnapshotRecord(), to: &bytes)
        encoder.append(WALEntry(term: term, index: 1, data: [1]), to: &bytes)
        // The type follows the length word and its own field number.
        let type = bytes.count + 9
        encoder.append(WALHardState(term: term, vote: MemberID(vote), commit: 1), to: &bytes)
        encoder.append(WALEntry(term: term, index: 2, data: [2]), to: &bytes)
        try #require(bytes[type] == 3)
        bytes[type] ^= 1
        #expect(throws: LogDamage.self) { try WALTests.replay(bytes) }
    }

    @Test func `a torn record in a segment that is not the last is damage`() throws {
        let sample = Sample(zeroTail: 0)
        #expect(throws: LogDamage.self) {
            try WALTests.replay(Array(sample.bytes[..<(sample.end - 20)]), isLast: false)
        }
        #expect(throws: Never.self) { try WALTests.replay(sample.bytes, isLast: false) }
    }

    @Test func `segments chain by their checksum`() throws {
        let first = Sample(zeroTail: 0)
        let before = try WALTests.replay(first.bytes)
        var second: Bytes = []
        var encoder = WALEncoder(continuing: try #require(before.checksum))
        WALEncoder.appendChecksum(encoder.checksum, to: &second)
        encoder.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &second)
        encoder.append(WALEntry(term: 2, index: 8, data: [1]), to: &second)
        var replay = before
        try replay.read(second, file: "w2", isLast: true)
        try replay.finish()
        #expect(replay.entries.map(\.index) == Array(1...8))
        #expect(replay.entries[7].term == 2)

        var outsider = Bytes()
        var other = WALEncoder(continuing: 99)
        WALEncoder.appendChecksum(99, to: &outsider)
        other.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &outsider)
        #expect(throws: LogDamage(.chain(expected: before.checksum!, found: 99), file: "w2", offset: 0)) {
            var replay = before
            try replay.read(outsider, file: "w2", isLast: true)
        }
    }

    @Test func `a gap between entries and another member's identity are damage`() throws {
        var bytes: Bytes = []
        var encoder = WALEncoder()
        WALEncoder.appendChecksum(0, to: &bytes)
        encoder.append(WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), to: &bytes)
        encoder.append(WALSnapshotRecord(), to: &bytes)
        encoder.append(WALEntry(term: 1, index: 1, data: nil), to: &bytes)
        var gap = bytes
        var gapEncoder = encoder
        gapEncoder.append(WALEntry(term: 1, index: 3, data: nil), to: &gap)
        #expect { try WALTests.replay(gap) } throws: { ($0 as? LogDamage)?.kind == .gap(after: 1, found: 3) }
        let other = WALMemberIdentity(member: MemberID(9), cluster: ClusterID(2))
        encoder.append(other, to: &bytes)
        #expect { try WALTests.replay(bytes) } throws: {
            ($0 as? LogDamage)?.kind
                == .identity(expected: WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), found: other)
        }
    }

    @Test func `random bytes are refused without an out-of-bounds read`() {
        var random = SeededRandom(seed: 7)
        for _ in 0..<3000 {
            var bytes = Bytes(
                (0..<Int.random(in: 0...600, using: &random)).map { _ in
                    random.chance(1, in: 2) ? 0 : UInt8.random(in: 0...255, using: &random)
                })
            if random.chance(1, in: 2) {
                var head: Bytes = []
                WALEncoder.appendChecksum(0, to: &head)
                bytes = head + bytes
            }
            _ = try? WALTests.replay(bytes)
            _ = try? SnapFile(decoding: bytes, file: "s")
        }
    }
}
