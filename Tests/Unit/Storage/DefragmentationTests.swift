// Online defragmentation repacks the store, and loses nothing to concurrent writes, readers or errors. CrashTests kills it.

import Glibc
import Linux
import Primitives
import TestSupport
import Testing

@testable import LMDB
@testable import MVCC

@Suite struct DefragmentationTests {
    let place = StorageTestDirectory()

    private final class Request: Sendable {
        private let results = BlockingQueue<DefragmentationError?>()

        init(_ store: LMDBStore) { store.defragment { [results] in results.push($0) } }

        var isFinished: Bool { !results.isEmpty }

        func wait() -> DefragmentationError? { results.takeAll()?.first ?? nil }
    }

    private func open(sliceBytes: Int = 64 << 10, mapBytes: Int = 1 << 20) throws -> LMDBStore {
        if try !FileSystem.exists(place("store")) { try LMDBStore.create(place("store")) }
        var options = StoreOptions()
        options.defragmentationSliceBytes = sliceBytes
        options.keptIndexBytesMin = 0
        options.mapBytes = mapBytes
        return try LMDBStore.open(place("store"), options)
    }

    private func commit(_ store: LMDBStore, _ fill: (inout StoreBatch) -> Void) {
        var batch = StoreBatch(number: store.committedBatch + 1)
        fill(&batch)
        store.submit(batch)
        store.waitUntilCommitted()
    }

    /// The values are incompressible, so that the file grows by their size.
    private func fill(_ store: LMDBStore, records: Int, valueBytes: Int) {
        var random = SeededRandom(seed: 1)
        let value = bytes("Z") + (1..<valueBytes).map { _ in UInt8.random(in: 0...255, using: &random) }
        commit(store) { batch in for i in 0..<records { batch.put(.key, bytes("k\(100_000 + i)"), value, append: true) } }
    }

    private func size(_ file: String) -> Int? {
        var status = stat()
        return stat(place(file), &status) == 0 ? Int(status.st_size) : nil
    }

    @Test(arguments: [200, 1000, 5000])
    func `a half empty store shrinks to the size of an offline copy`(valueBytes: Int) throws {
        let records = 4_000_000 / valueBytes
        var store: LMDBStore? = try open(sliceBytes: 1 << 20)
        let before: Int, after: Int
        do {
            let store = try #require(store)
            fill(store, records: records, valueBytes: valueBytes)
            commit(store) { batch in for i in stride(from: 0, to: records, by: 2) { batch.delete(.key, bytes("k\(100_000 + i)")) } }
            before = store.allocatedBytes
            #expect(Request(store).wait() == nil)
            after = try #require(size("store/data.mdb"))
            #expect(store.usedBytes <= after && store.allocatedBytes <= after + 4096)
            #expect(store.view().count(.key) == records / 2)
        }
        store = nil
        try StoreCopy.write(place("store"), to: place("offline"), format: .newest)
        #expect(after < before * 6 / 10)
        #expect(after <= (try #require(size("offline/data.mdb"))) * 11 / 10)
    }

    @Test func `writes between the slices arrive, and readers keep their state`() throws {
        let seed = UInt64(ExternalTools.seed) ?? 1
        var random = SeededRandom(seed: seed)
        let tables: [StoreTable] = [.authUsers, .key, .meta]
        var model: [StoreTable: [Bytes: Bytes]] = [:]
        var overlapping = 0
        for _ in 0..<4 {
            let store = try open(sliceBytes: 2000, mapBytes: 1 << 30)
            var request: Request?
            var held: [(view: any StoreView, model: [StoreTable: [Bytes: Bytes]])] = []
            for round in 1...40 {
                commit(store) { batch in
                    for _ in 0..<(round == 1 ? 900 : 6) {
                        let table = tables[Int.random(in: 0..<tables.count, using: &random)]
                        let number = Int.random(in: 0..<300, using: &random)
                        // Long keys with a common prefix share one record.
                        let isLong = table == .authUsers && number % 5 == 0
                        let key = isLong ? bytes("k\(number % 3)" + String(repeating: "x", count: 600) + "\(number)") : bytes("k\(number)")
                        if round > 1, random.chance(1, in: 100) {
                            batch.clear(table)
                            model[table] = [:]
                        } else if random.chance(1, in: 3) {
                            batch.delete(table, key)
                            model[table, default: [:]][key] = nil
                        } else {
                            let value = Bytes(repeating: UInt8(round), count: Int.random(in: 0...400, using: &random))
                            batch.put(table, key, value)
                            model[table, default: [:]][key] = value
                        }
                    }
                }
                if let running = request, !running.isFinished {
                    overlapping += 1
                } else {
                    #expect(request?.wait() == nil, "seed \(seed)")
                    if held.count < 3 { held.append((store.view(), model)) }
                    request = Request(store)
                }
            }
            #expect(request?.wait() == nil, "seed \(seed)")
            for (view, model) in held + [(store.view(), model)] {
                for table in tables { #expect(view.pairs(table) == model[table] ?? [:], "seed \(seed), table \(table)") }
            }
        }
        #expect(overlapping > 0)
        #expect(StoreVerifier.run(place("store")).isGood)
    }

    @Test func `a snapshot and a scrub that began before the swap are not disturbed`() throws {
        let store = try open()
        fill(store, records: 500, valueBytes: 300)
        func rest(_ image: SnapshotFileStream) -> Bytes { Array(sequence(state: image) { $0.next(1 << 16) }.joined()) }
        let expected = rest(try store.snapshot())
        let image = try store.snapshot()
        let first = try #require(image.next(1000))
        let (old, scrub) = (store.environment, try store.scrub())
        #expect(Request(store).wait() == nil)
        commit(store) { $0.clear(.key) }
        #expect(first + rest(image) == expected)
        #expect(try scrub.step(ScrubProgress(), bytesMax: .max).records == 500)
        // This one has opened the new file for the old environment.
        #expect(try ScrubReader(old).step(ScrubProgress(), bytesMax: .max) == ScrubProgress())
    }

    @Test func `the saved index keeps its compacted tombstones`() throws {
        func forgotten(_ store: LMDBStore) throws -> Bytes { try SavedKeyIndexMetadata.compactedTombstones(store.environment) }
        var expected: Bytes = []
        do {
            let store = try open()
            try store.saveIndex { $0.write(bytes("index").rawSpan) }
            for round in 1...12 {
                commit(store) { batch in
                    batch.recordCompactedTombstone(Revision(main: Int64(round)), bytes("key").rawSpan)
                    expected += batch.bytes
                }
                // Transaction numbers start again in the new file, and must not collide with those in the carried-over records.
                if round % 4 == 0 { #expect(Request(store).wait() == nil) }
                #expect(try forgotten(store) == expected)
            }
        }
        let store = try open()
        #expect(store.savedIndex() != nil)
        #expect(try forgotten(store) == expected)
    }

    @Test func `a damaged record fails the request and stays detectable`() throws {
        do { fill(try open(), records: 500, valueBytes: 300) }
        let file = try #require(fopen(place("store/data.mdb"), "r+"))
        var content = Bytes(repeating: 0, count: try #require(size("store/data.mdb")))
        try #require(fread(&content, 1, content.count, file) == content.count)
        let key = try #require(content.firstRange(of: bytes("k100400Z")))
        fseek(file, key.upperBound + 10, SEEK_SET)
        fputc(0x5b, file)
        fclose(file)
        do {
            let store = try open()
            let error = Request(store).wait()
            #expect("\(error as Any)".contains("does not match its checksum"))
            #expect(store.failure == nil && store.damage.count == 1)
        }
        #expect(size("store/defrag.mdb") == nil)
        #expect(StoreVerifier.run(place("store")).revisions.map(\.keys) == [[bytes("k100400")]])
    }

    @Test func `cancelling completes every request and removes the copy`() throws {
        let store = try open(sliceBytes: 1)
        fill(store, records: 100_000, valueBytes: 1)
        let first = Request(store)
        store.waitUntilCommitted()
        #expect(size("store/defrag.mdb") != nil)
        let second = Request(store)
        store.cancelDefragmentation()
        #expect(first.wait() == .cancelled && second.wait() == .cancelled)
        #expect(size("store/defrag.mdb") == nil && store.view().count(.key) == 100_000)
    }
}
