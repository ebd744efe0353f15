// Batched lookups return the same records as single lookups, wherever the records are in the tree.

import Formats
import MVCC
import Primitives
import TestSupport
import Testing

@testable import LMDB

@Suite struct BatchedLookupTests {
    let place = StorageTestDirectory()

    /// From a tree of one page to one of four levels. Deletions leave pages of all kinds, and some values have pages of their own.
    @Test(arguments: [(1, 3), (30, 200), (3_000, 900), (20_000, 40), (TestScale.count(400_000, quickly: 50_000), 10)])
    func `adjacent, scattered and missing records`(_ count: Int, _ valueBytes: Int) throws {
        let seed = try #require(UInt64(ExternalTools.seed))
        var random = SeededRandom(seed: seed)
        try LMDBStore.create(place("store"), format: .checksums)
        let store = try LMDBStore.open(place("store"))
        var batch = StoreBatch(number: 1)
        func key(_ i: Int) -> [UInt8] { RevisionKey.encode(Revision(main: Int64(i / 3), sub: Int64(i % 3))) }
        for i in 0..<count {
            let bytes = i % 50 == 7 ? 5 * valueBytes : Int.random(in: 0...valueBytes, using: &random)
            batch.put(.key, key(i), [UInt8](repeating: UInt8(i & 0xff | 8), count: bytes), append: true)
        }
        store.submit(batch)
        batch = StoreBatch(number: 2)
        for i in 0..<count where i % 1000 < 300 && i % 7 != 0 { batch.delete(.key, key(i)) }
        store.submit(batch)
        store.waitUntilCommitted()

        for _ in 0..<200 {
            // Include keys past the last one, and runs of adjacent keys among scattered ones.
            var (keys, i): ([UInt8], Int) = ([], 0)
            var wanted: [[UInt8]] = []
            for _ in 0..<Int.random(in: 0...100, using: &random) {
                i = random.chance(1, in: 4) ? Int.random(in: 0...count + 9, using: &random) : i + 1
                keys += key(i)
                wanted.append(key(i))
            }
            var found: [[UInt8]?] = []
            let view = store.view()
            view.get(.key, each: RevisionKey.putCount, of: keys.rawSpan) {
                if let value = $0 { found.append([UInt8](value)) } else { found.append(nil) }
            }
            #expect(found == wanted.map { view.value(.key, $0) }, "seed \(seed)")
        }
        #expect(store.damage.isEmpty)
        try comparePages(store, from: key(count / 3))
    }

    /// LMDB looks up what the finder misses, so a broken finder would otherwise only be slow.
    @Test func `the finder itself finds every record of a deep tree`() throws {
        let count = 50_000
        try LMDBStore.create(place("store"), format: .checksums)
        let store = try LMDBStore.open(place("store"))
        func key(_ i: Int) -> [UInt8] { RevisionKey.encode(Revision(main: Int64(i % count))) }
        var batch = StoreBatch(number: 1)
        for i in 0..<count { batch.put(.key, key(i), [UInt8](repeating: UInt8(i % 241 + 8), count: 1_900), append: true) }
        store.submit(batch)
        store.waitUntilCommitted()
        let reader = try store.environment.acquireReader()
        defer { store.environment.release(reader) }
        let finder = try #require(reader.finder(.key))
        #expect(finder.depth > 3)
        var right = 0
        for first in stride(from: 0, to: count, by: BatchedRecordLookup.batchMax) {
            let numbers = (first..<first + BatchedRecordLookup.batchMax).map { $0 * 7_919 % count }
            let keys = numbers.flatMap(key)
            _ = finder.find(keys.rawSpan, each: RevisionKey.putCount) { i, stored in
                if let stored, stored[byte: 1_000] == UInt8(numbers[i] % 241 + 8) { right += 1 }
            }
        }
        #expect(right == count)
    }

    /// A long scan prefetches exactly the pages that it will reach.
    private func comparePages(_ store: LMDBStore, from: [UInt8]) throws {
        let reader = try store.environment.acquireReader()
        defer { store.environment.release(reader) }
        guard let finder = reader.finder(.key) else { return }
        let ahead = LeafPrefetcher(finder, from.rawSpan)
        var leaves: [Int] = []
        while let leaf = ahead.next() { leaves.append(leaf / finder.pageBytes) }
        var visited: [Int] = []
        store.view().scan(.key, from: from, to: nil) { _, value in
            let place = value.withUnsafeBytes { Int(bitPattern: $0.baseAddress) }
            // Large values have pages of their own.
            guard value.byteCount > 0, value.byteCount < 1_800 else { return true }
            let page = (place - Int(bitPattern: finder.map)) / finder.pageBytes
            if visited.last != page { visited.append(page) }
            return true
        }
        // Some leaves have only large values and empty ones.
        let known = Set(visited)
        let awaited = leaves.filter(known.contains)
        // The first one is where the walk begins.
        #expect(awaited == visited || awaited == Array(visited.dropFirst()))
        #expect(leaves.count < 2 * visited.count + 2)
    }
}
