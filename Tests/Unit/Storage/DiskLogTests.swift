import Formats
import Glibc
import Linux
import Primitives
import TestSupport
import Testing
import WAL

@Suite struct DiskLogTests {
    let place = StorageTestDirectory()
    let identity = WALMemberIdentity(member: MemberID(0xabc), cluster: ClusterID(0xdef))

    static var small: LogOptions {
        var options = LogOptions()
        options.segmentBytes = 16 << 10
        return options
    }

    func made(_ options: LogOptions = small) throws -> DiskLog {
        try DiskLog.create(place("wal"), identity: identity, options)
        return try DiskLog.open(place("wal"), from: WALSnapshotRecord(), options).log
    }

    static func data(_ index: LogIndex, _ count: Int = 100) -> Bytes {
        Bytes("entry \(index) ".utf8) + Bytes(repeating: UInt8(truncatingIfNeeded: index) | 1, count: count)
    }

    @Test func `a scan of an open log crosses segments, skips overwritten entries and detects damage`() throws {
        let log = try made()
        let entries = (1...100).map { (index: LogIndex) in WALEntry(term: index < 30 ? 1 : 3, index: index, data: Self.data(index, 1_000)) }
        let overwritten = (30...70).map { (index: LogIndex) in WALEntry(term: 2, index: index, data: Self.data(0, 1_000)) }
        for entry in Array(entries[..<29]) + overwritten + Array(entries[29...]) {
            log.append(entry)
            try log.sync()
        }
        func scan(after: LogIndex, from position: WALEntryScan.Position?) throws -> WALEntryScan {
            try log.prepare(WALEntryScan(after: after, bytesMax: 7_000, from: position) { $0 > 100 ? nil : $0 < 30 ? 1 : 3 })()
        }
        var position: WALEntryScan.Position?
        for after in stride(from: 0, to: 100, by: 7) {
            for start in [nil, position] {
                let found = try scan(after: LogIndex(after), from: start)
                #expect(found.isComplete && found.previous == entries[..<after].last)
                #expect(found.entries == Array(entries[after...].prefix(7)))
                position = found.position
            }
        }
        let first = try DiskFile(opening: place("wal") + "/\(WALSegmentName(sequence: 0, firstIndex: 0))", O_RDWR)
        try first.write([0xee], 0..<1, at: 600)
        #expect(throws: LogDamage.self) { try scan(after: 0, from: nil) }
        #expect(log.firstIndex(holding: 1 << 20) == 0)
        log.release(upTo: log.firstIndex(holding: 32 << 10))
        #expect(log.segmentCount == 3)
    }

    @Test func `a new log holds its identity and nothing else`() throws {
        try DiskLog.create(place("wal"), identity: identity, DiskLogTests.small)
        #expect(try DiskLog.exists(place("wal")))
        let recovered = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small).recovered
        #expect(recovered.identity == identity)
        #expect(recovered.entries.isEmpty && recovered.state == nil && recovered.repair == nil)
        #expect(recovered.snapshots == [WALSnapshotRecord()])
        #expect(throws: LogError.exists(place("wal"))) {
            try DiskLog.create(place("wal"), identity: identity, DiskLogTests.small)
        }
        #expect(throws: LogError.self) { try DiskLog.open(place("none"), from: WALSnapshotRecord()) }
    }

    @Test func `entries, states and snapshot records are recovered across segments, synced inline and in the background`() throws {
        var random = SeededRandom(seed: 3)
        try DiskLog.create(place("wal"), identity: identity, DiskLogTests.small)
        var expected: [WALEntry] = []
        var state = WALHardState(term: 1, vote: MemberID(1), commit: 0)
        for round in 0..<12 {
            let done = Mutex<[UInt64]>([])
            do {
                let (log, recovered) = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small) {
                    ticket, error in
                    #expect(error == nil)
                    done.withLock { $0.append(ticket) }
                }
                #expect(recovered.entries == expected)
                #expect(recovered.repair == nil)
                if round > 0 { #expect(recovered.state == state) }
                var tickets: [UInt64] = []
                for flush in 0..<20 {
                    for _ in 0..<Int.random(in: 0...5, using: &random) {
                        let index = LogIndex(expected.count + 1)
                        let entry = WALEntry(
                            term: state.term, index: index,
                            data: random.chance(1, in: 8)
                                ? nil : DiskLogTests.data(index, Int.random(in: 0...900, using: &random)))
                        log.append(entry)
                        expected.append(entry)
                    }
                    state.commit = LogIndex(expected.count)
                    log.set(state)
                    if random.chance(1, in: 2) {
                        let ticket = UInt64(round * 100 + flush)
                        log.syncInBackground(ticket: ticket)
                        tickets.append(ticket)
                    } else {
                        try log.sync()
                    }
                }
                try log.sync()
                #expect(log.bufferedBytes == 0)
                while done.withLock({ $0.last }) != tickets.last { sched_yield() }
                let completed = done.withLock { $0 }
                #expect(
                    completed == completed.sorted() && Set(completed).count == completed.count && completed.allSatisfy(tickets.contains))
            }
            state.term += 1
            let (log, _) = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small)
            log.set(state)
            #expect(log.needsSync)
            try log.sync()
        }
        let log = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small).log
        #expect(log.segmentCount > 5)
    }

    /// Records do not align with disk blocks: small ones share a block, and large ones exceed the log's buffer. Each round continues where
    /// the previous one stopped, with or without the page cache.
    @Test func `entries of every size are recovered, with and without the page cache`() throws {
        let seed = UInt64.random(in: 0...UInt64(UInt32.max))
        var random = SeededRandom(seed: seed)
        var options = LogOptions()
        options.segmentBytes = 1_000_000
        try DiskLog.create(place("wal"), identity: identity, options)
        var expected: [WALEntry] = []
        for round in 0..<TestScale.count(5, quickly: 3) {
            options.bypassesCache = round % 3 != 2
            let (log, recovered) = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), options)
            #expect(recovered.entries == expected && recovered.repair == nil, "seed \(seed), round \(round)")
            if !options.bypassesCache { #expect(!log.bypassesCache) }
            for flush in 0..<8 {
                for number in 0..<Int.random(in: 1...4, using: &random) {
                    let most = [1, 300, 4096, 8192, 40_000, 500_000][Int.random(in: 0..<6, using: &random)]
                    let fillsSegment = flush == 4 && number == 0
                    let count = fillsSegment ? options.segmentBytes : Int.random(in: 0...most, using: &random)
                    let index = LogIndex(expected.count + 1)
                    let entry = WALEntry(term: 1, index: index, data: DiskLogTests.data(index, count))
                    log.append(entry)
                    expected.append(entry)
                }
                if flush % 3 == 1 { log.syncInBackground(ticket: UInt64(flush)) } else { try log.sync() }
            }
            try log.sync()
            #expect(log.failure == nil)
        }
        let end = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), options)
        #expect(end.recovered.entries == expected, "seed \(seed)")
        #expect(end.log.segmentCount > 3)
    }

    @Test(arguments: [true, false])
    func `only zeros follow the end of the log, whether or not the segment was preallocated`(bypassesCache: Bool) throws {
        var options = DiskLogTests.small
        options.bypassesCache = bypassesCache
        let log = try made(options)
        for index in 1...LogIndex(200) {
            log.append(term: 1, index: index, kind: 0, data: DiskLogTests.data(index, Int(index) * 7 % 900))
            try log.sync()
        }
        let names = try FileSystem.names(in: place("wal")).filter { $0.hasSuffix(".wal") }
        let last = try FileSystem.read(place("wal") + "/" + names[names.count - 1], bytesMax: .max)
        #expect(last.count % 4096 == 0 && last.count >= options.segmentBytes)
        let ended = try #require(last.lastIndex { $0 != 0 })
        let written = DiskLogTests.data(200, 200 * 7 % 900)
        #expect(Array(last[...ended].suffix(written.count)) == written)
    }

    @Test func `writes that share a sync are reported once`() throws {
        try DiskLog.create(place("wal"), identity: identity, DiskLogTests.small)
        let completed = Mutex<[UInt64]>([])
        let goOn = Mutex(false)
        let log = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small) { ticket, _ in
            completed.withLock { $0.append(ticket) }
            while !goOn.withLock({ $0 }) { sched_yield() }
        }.log
        func write(_ index: LogIndex) {
            log.append(term: 1, index: index, kind: 0, data: [])
            log.syncInBackground(ticket: index)
        }
        write(1)
        while completed.withLock({ $0.isEmpty }) { sched_yield() }
        for index in 2...30 { write(LogIndex(index)) }
        goOn.withLock { $0 = true }
        while completed.withLock({ $0.last }) != 30 { sched_yield() }
        #expect(completed.withLock { $0 } == [1, 30])
    }

    @Test func `released segments are deleted, and the log opens from the snapshot record`() throws {
        let log = try made()
        for index in 1...300 {
            log.append(term: 1, index: LogIndex(index), kind: 0, data: DiskLogTests.data(LogIndex(index), 200))
            log.set(WALHardState(term: 1, vote: MemberID(1), commit: LogIndex(index)))
            if index == 250 { log.append(WALSnapshotRecord(index: 240, term: 1, confState: [8, 1])) }
            try log.sync()
        }
        #expect(log.release(upTo: 240, keeping: 100).isEmpty)
        let before = log.segmentCount
        let released = log.release(upTo: 240)
        #expect(!released.isEmpty && log.segmentCount == before - released.count)
        log.syncInBackground(ticket: 1)
        try log.sync()
        let mark = WALSnapshotRecord(index: 240, term: 1)
        let recovered = try DiskLog.read(place("wal"), from: mark)
        #expect(recovered.entries.map(\.index) == Array(241...300))
        #expect(recovered.snapshots.last == WALSnapshotRecord(index: 240, term: 1, confState: [8, 1]))
    }

    @Test func `only a file without any name is truncated to free its blocks`() throws {
        try write(Bytes(repeating: 1, count: 5 << 20), place("segment"))
        let file = try DiskFile(opening: place("segment"), O_WRONLY)
        #expect(link(place("segment"), place("copy")) == 0)
        for (name, expected) in [("segment", 5 << 20), ("copy", 1 << 20)] {
            try FileSystem.remove(place(name))
            try file.freeGradually()
            let size = try file.size()
            #expect(size == expected)
        }
    }

    @Test func `a commit index alone needs no sync, a vote does`() throws {
        let log = try made()
        log.set(WALHardState(term: 1, vote: MemberID(1), commit: 0))
        #expect(log.needsSync)
        try log.sync()
        log.set(WALHardState(term: 1, vote: MemberID(1), commit: 0))
        #expect(log.bufferedBytes == 0)
    }

    @Test func `a torn tail is truncated, kept as a copy, and the log continues`() throws {
        do {
            let log = try made()
            for index in 1...5 {
                log.append(term: 1, index: LogIndex(index), kind: 0, data: DiskLogTests.data(LogIndex(index), 1500))
                try log.sync()
            }
        }
        let path = place("wal/0000000000000000-0000000000000000.wal")
        var bytes = try read(path)
        let used = bytes.lastIndex { $0 != 0 }!
        for i in (used / 512 * 512)...used { bytes[i] = 0 }
        for i in (used / 512 * 512 - 1024)..<(used / 512 * 512 - 512) { bytes[i] = 0 }
        try write(bytes, path)
        do {
            let (log, recovered) = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small)
            #expect(recovered.entries.map(\.index) == [1, 2, 3, 4])
            #expect(recovered.repair?.copy == path + ".broken")
            #expect(try read(path + ".broken") == bytes)
            log.append(term: 2, index: 5, kind: 0, data: bytes.prefix(10) + [])
            try log.sync()
        }
        let recovered = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small).recovered
        #expect(recovered.entries.map(\.index) == [1, 2, 3, 4, 5] && recovered.entries[4].term == 2)
        #expect(recovered.repair == nil)
    }

    /// Blocks that hold synced records are rewritten together with what follows them, and a disk that loses power may have written any
    /// subset of the sectors. Everything synced before must survive, and the log must continue.
    @Test func `synced data survives whichever part of the last write reached the disk`() throws {
        let seed = UInt64.random(in: 0...UInt64(UInt32.max))
        var random = SeededRandom(seed: seed)
        var options = LogOptions()
        options.segmentBytes = 64 << 10
        let log = try made(options)
        let path = place("wal/0000000000000000-0000000000000000.wal")
        var synced: LogIndex = 0
        var last: LogIndex = 0
        func append(_ count: Int, _ size: Int) {
            for _ in 0..<count {
                last += 1
                log.append(term: 1, index: last, kind: 0, data: DiskLogTests.data(last, Int.random(in: 0...size, using: &random)))
            }
        }
        for round in 0..<12 {
            append(Int.random(in: 1...3, using: &random), 300)
            try log.sync()
            synced = last
            let before = try read(path)
            append(Int.random(in: 1...4, using: &random), 400)
            try log.sync()
            let after = try read(path)
            let sectors = stride(from: 0, to: after.count, by: 512).filter { before[$0..<($0 + 512)] != after[$0..<($0 + 512)] }
            for attempt in 0..<20 {
                let image = StorageTestDirectory()
                mkdir(image("wal"), 0o700)
                var bytes = before
                for sector in sectors where random.chance(1, in: 2) {
                    bytes.replaceSubrange(sector..<(sector + 512), with: after[sector..<(sector + 512)])
                }
                try write(bytes, image("wal/0000000000000000-0000000000000000.wal"))
                let what = "seed \(seed), round \(round), attempt \(attempt)"
                do {
                    let (again, recovered) = try DiskLog.open(image("wal"), from: WALSnapshotRecord(), options)
                    let found = LogIndex(recovered.entries.count)
                    #expect(found >= synced && found <= last, "\(what): \(found) of \(synced) to \(last)")
                    again.append(term: 2, index: found + 1, kind: 0, data: DiskLogTests.data(0))
                    try again.sync()
                }
                let terms = try DiskLog.open(image("wal"), from: WALSnapshotRecord(), options).recovered.entries.map(\.term)
                #expect(terms.last == 2 && terms.count > synced, "\(what)")
            }
        }
    }

    @Test func `a hole in synced data and a missing segment are refused, and nothing is changed`() throws {
        do {
            let log = try made()
            for index in 1...100 {
                log.append(term: 1, index: LogIndex(index), kind: 0, data: DiskLogTests.data(LogIndex(index), 700))
                try log.sync()
            }
        }
        let names = try FileSystem.names(in: place("wal")).filter { $0.hasSuffix(".wal") }
        let last = place("wal/" + names.last!)
        let good = try read(last)
        var bad = good
        for i in 1024..<1536 { bad[i] = 0 }
        try write(bad, last)
        #expect(throws: LogError.self) { try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small) }
        #expect(try read(last) == bad)
        try write(good, last)
        #expect(try DiskLog.read(place("wal"), from: WALSnapshotRecord()).entries.count == 100)
        unlink(place("wal/" + names[1]))
        #expect { try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small) } throws: {
            guard case .damage(let damage) = $0 as? LogError else { return false }
            return damage.kind == .missingSegment(sequence: 1)
        }
    }

    @Test(arguments: StorageRecordings.versions) func `a log of a real server is opened and continued`(version: String) throws {
        mkdir(place("wal"), 0o700)
        try write(try StorageRecordings.file("\(version).wal"), place("wal/0000000000000000-0000000000000000.wal"))
        let count: Int
        do {
            let (log, recovered) = try DiskLog.open(place("wal"), from: WALSnapshotRecord())
            count = recovered.entries.count
            log.append(term: 3, index: LogIndex(count + 1), kind: 0, data: [1, 2, 3])
            try log.sync()
        }
        let recovered = try DiskLog.read(place("wal"), from: WALSnapshotRecord(index: 11, term: 2))
        #expect(recovered.entries.count == count + 1 - 11)
        #expect(recovered.entries.last?.data == [1, 2, 3])
    }

    @Test func `snapshots are saved, found newest first, set aside when broken, purged`() throws {
        mkdir(place("snap"), 0o700)
        let snap = SnapDirectory(place("snap"))
        #expect(try snap.newest().snapshot == nil)
        for index in 1...9 {
            try snap.save(
                SnapFile(data: Bytes("members".utf8), index: LogIndex(index * 10), term: 2, confState: [8, 1]))
            try write([1], snap.imagePath(LogIndex(index * 10)))
        }
        #expect(try snap.newest().snapshot?.index == 90)
        #expect(try snap.newest { $0.index < 50 }.snapshot?.index == 40)
        let newest = place("snap/\(SnapFileName(term: 2, index: 90))")
        try write(Array(try read(newest).dropLast()), newest)
        let found = try snap.newest()
        #expect(found.snapshot?.index == 80 && found.broken.count == 1)
        #expect(try FileSystem.entryExists(newest + ".broken"))
        let removed = try snap.purge()
        #expect(removed.count == 3 + 3)
        #expect(try snap.names().map(\.index) == [80, 70, 60, 50, 40])
        #expect(try FileSystem.entryExists(snap.imagePath(40)) && !FileSystem.entryExists(snap.imagePath(30)))
    }

    @Test func `an older release refuses a raised format with advice, and a format is never lowered`() throws {
        let next = DataDirectory(place("data"), newest: 4)
        _ = try next.prepare()
        #expect(try next.format() == DataDirectory.newestFormat, "an upgrade can be undone until it is finalized")
        _ = try DataDirectory(place("data")).prepare()
        try next.raiseFormat(to: 4, by: "0.9.0")
        #expect(try next.format() == 4)
        _ = try next.prepare()
        for wanted in [3, 5] { #expect(throws: DataDirectoryError.self) { try next.raiseFormat(to: wanted, by: "0.9.0") } }
        #expect(try next.format() == 4)
        do throws(DataDirectoryError) {
            _ = try DataDirectory(place("data")).prepare()
            Issue.record("format 4 was taken for an older one")
        } catch {
            #expect(error == .newerFormat(next.formatFile, found: 4, known: DataDirectory.newestFormat, by: "0.9.0"))
            #expect(error.description.contains("Start it with covey 0.9.0 or newer"))
        }
        for text in ["", "{}", "{\"format\":0}", "{\"format\":x}"] {
            try write(bytes(text), next.formatFile)
            #expect(throws: DataDirectoryError.unreadableFormat(next.formatFile)) { try next.prepare() }
        }
    }

    @Test func `a data directory is created private and locked, and etcd's is refused`() throws {
        let directory = DataDirectory(place("a/b/data"))
        do {
            let lock = try directory.prepare()
            #expect(throws: DataDirectoryError.inUse(directory.lockFile)) { try directory.prepare() }
            var status = stat()
            #expect(stat(directory.root, &status) == 0 && status.st_mode & 0o777 == 0o700)
            #expect(directory.permissionWarning == nil)
            withExtendedLifetime(lock) {}
        }
        _ = try directory.prepare()
        chmod(directory.root, 0o755)
        #expect(directory.permissionWarning != nil)
        try write(bytes("{\"format\":9}"), directory.formatFile)
        let known = DataDirectory.newestFormat
        #expect(throws: DataDirectoryError.newerFormat(directory.formatFile, found: 9, known: known, by: "")) { try directory.prepare() }

        mkdir(place("etcd"), 0o700)
        mkdir(place("etcd/member"), 0o700)
        mkdir(place("etcd/member/snap"), 0o700)
        try write([1], place("etcd/member/snap/db"))
        #expect(throws: DataDirectoryError.writtenByEtcd(place("etcd"))) { try DataDirectory(place("etcd")).prepare() }
    }
}
