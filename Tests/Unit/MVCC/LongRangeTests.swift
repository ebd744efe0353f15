// Responses that are read in chunks equal those read at once, byte for byte, whatever happens in between.

import Primitives
import Protobuf
import Testing

@testable import MVCC

extension StoreRun {
    /// Reads a random range at once and in chunks. The store keeps changing between the chunks.
    mutating func chunks() throws {
        let key = key()
        let end = end(key)
        let options = options()
        guard expectedError(options.revision) == nil else { return }
        let comment: Comment = "seed \(seed) revision \(model.current) \(options)"
        var whole: [UInt8] = []
        let expected = try store.range(key.rawSpan, end.rawSpan, options, into: &whole)
        #expect(expected.remainder == nil, comment)

        var bytes: [UInt8] = []
        let weight = Int.random(in: 1...6_000, using: &random)
        let result = try store.range(key.rawSpan, end.rawSpan, options, weightMax: weight, into: &bytes)
        guard var cursor = result.remainder?.cursor else {
            #expect(bytes == whole && result.count == expected.count && result.more == expected.more, comment)
            return
        }
        // A sorted, filtered or past range may need a search first.
        #expect((result.pairs > 0 || options.visitsAll) && whole.starts(with: bytes), comment)
        var measured = bytes.count
        var ahead = cursor
        while !ahead.isFinished {
            try ahead.measure(store, budget: Int.random(in: 1...600, using: &random), &measured)
            mutateRandomly()
        }
        #expect(measured == whole.count, comment)
        #expect(ahead.count == expected.count && ahead.more == expected.more, comment)
        cursor.adoptCounts(from: ahead)
        let rest = ResponseCursor(cursor)
        let start = bytes
        while !cursor.isFinished {
            try store.read(&cursor, weightMax: Int.random(in: 1...20_000, using: &random), into: &bytes)
            mutateRandomly()
        }
        #expect(bytes == whole, comment)
        #expect(cursor.count == expected.count && cursor.more == expected.more, comment)
        bytes = start
        try take(rest, &bytes)
        ProtobufFieldWriter.number(0x18, expected.more ? 1 : 0, &whole)
        ProtobufFieldWriter.number(0x20, expected.count, &whole)
        #expect(bytes == whole, comment)
    }

    /// Finds chunks of a response and reads them later, as the server does.
    mutating func take(_ response: ResponseCursor, _ bytes: inout [UInt8]) throws {
        while try !response.measure(store) { mutateRandomly() }
        let size = bytes.count + response.bytesLeft
        while !response.isFinished {
            let pairs = try response.find(store, weightMax: Int.random(in: 1...20_000, using: &random))
            mutateRandomly()
            pairs.read(disk.view(), into: &bytes)
        }
        #expect(bytes.count == size, "seed \(seed)")
    }

    mutating func mutateRandomly() {
        if random.chance(1, in: 2) { write() }
        if random.chance(1, in: 6) { compact() }
        if random.chance(1, in: 4) { store.compactionStep(budget: 5) }
        if random.chance(1, in: 4) { disk.submit(store.takeBatch()) }
        if random.chance(1, in: 4) {
            disk.commit(1)
            store.batchCommitted(disk.committedBatch)
        }
        if random.chance(1, in: 2) { store.releaseView() }
        store.index.verify()
    }
}

@Suite struct LongRangeTests {
    private func filled(_ disk: InMemoryStore, keys: Int, valueBytes: (Int) -> Int) throws -> KeyValueStore {
        let store = try KeyValueStore(disk)
        for i in 0..<keys {
            store.beginWrite()
            store.put(
                Array("key/\(10_000 + i)".utf8).rawSpan, [UInt8](repeating: 7, count: valueBytes(i)).rawSpan, lease: 0)
            store.endWrite()
        }
        return store
    }

    private let all = Array("key/".utf8)
    private let end = Array("key0".utf8)

    @Test func `lengths that the index does not store are read from the store`() throws {
        // Sizes around the largest that the index can hold, which counts the whole stored pair.
        let store = try filled(InMemoryStore(), keys: 60) { 65_490 + $0 }
        var whole: [UInt8] = []
        _ = try store.range(all.rawSpan, end.rawSpan, RangeOptions(), into: &whole)
        var bytes: [UInt8] = []
        let result = try store.range(all.rawSpan, end.rawSpan, RangeOptions(), weightMax: 1, into: &bytes)
        var cursor = try #require(result.remainder?.cursor)
        var measured = bytes.count
        while !cursor.isFinished { try cursor.measure(store, budget: 100, &measured) }
        #expect(measured == whole.count)
    }

    @Test(arguments: [false, true]) func `a range at a past revision skips later keys in steps`(countOnly: Bool) throws {
        let store = try filled(InMemoryStore(), keys: 100) { _ in 10 }
        var (options, bytes) = (RangeOptions(), Bytes())
        (options.revision, options.countOnly) = (2, countOnly)
        #expect(try store.range(all.rawSpan, end.rawSpan, options, weightMax: 2_560, into: &bytes).remainder != nil)
    }

    /// Clients display the count, and request pages until nothing is left. `weight`: 1 so that even counting takes many steps.
    @Test(arguments: [Int.max, 100_000, 1])
    func `each page of a list reports how many keys are left, regardless of later writes`(_ weight: Int) throws {
        let store = try filled(InMemoryStore(), keys: 5_000) { _ in 10 }
        var options = RangeOptions()
        (options.revision, options.limit) = (store.currentRevision, 700)
        var (first, left, written) = (all, 5_000, 0)
        while true {
            var bytes: [UInt8] = []
            let result = try store.range(first.rawSpan, end.rawSpan, options, weightMax: weight, into: &bytes)
            var (count, more, size) = (result.count, result.more, 0)
            if var ahead = result.remainder?.cursor {
                while !ahead.isFinished { try ahead.measure(store, budget: 900, &size) }
                (count, more) = (ahead.count, ahead.more)
            }
            #expect(count == left && more == (left > 700))
            var counting = options
            counting.countOnly = true
            let counted = try store.range(first.rawSpan, end.rawSpan, counting, weightMax: weight, into: &bytes)
            var all = counted.remainder?.cursor
            while all?.isFinished == false { try all!.measure(store, budget: 900, &size) }
            #expect(all?.count ?? counted.count == left && !(all?.more ?? counted.more))
            if !more { break }
            left -= 700
            first = Array("key/\(10_000 + 4_999 - left)".utf8) + [0]
            for _ in 0..<3 {
                store.beginWrite()
                written += 1
                if written % 2 == 0 {
                    _ = store.deleteRange(Array("key/\(14_990 - written)".utf8).rawSpan, RawSpan())
                } else {
                    store.put(Array("key/\(14_000 + written)x".utf8).rawSpan, RawSpan(), lease: 0)
                }
                store.endWrite()
            }
        }
    }

    /// Only the top pairs are kept for a small limit. Many keys have equal values and versions.
    @Test(arguments: [RangeOptions.SortTarget.key, .version, .mod, .value], [RangeOptions.SortOrder.ascend, .descend])
    func `a sorted response with a limit is a prefix of the one without`(target: RangeOptions.SortTarget, order: RangeOptions.SortOrder)
        throws
    {
        let store = try filled(InMemoryStore(), keys: 300) { $0 * 7 % 50 }
        var options = RangeOptions()
        (options.target, options.order, options.minModRevision) = (target, order, 5)
        var (whole, first) = ([UInt8](), [UInt8]())
        _ = try store.range(all.rawSpan, end.rawSpan, options, into: &whole)
        options.limit = 40
        let result = try store.range(all.rawSpan, end.rawSpan, options, into: &first)
        #expect(result.pairs == 40 && result.more && result.count == 300 && whole.starts(with: first))
    }

    @Test func `a compaction waits only for revisions that are being read`() throws {
        let disk = InMemoryStore()
        let store = try filled(disk, keys: 50) { _ in 10 }
        let before = store.currentRevision
        func rewrite() {
            for i in 0..<50 {
                store.beginWrite()
                store.put(Array("key/\(10_000 + i)".utf8).rawSpan, ([1] as [UInt8]).rawSpan, lease: 0)
                store.endWrite()
            }
        }
        rewrite()
        let middle = store.currentRevision
        var options = RangeOptions()
        options.revision = middle
        var whole: [UInt8] = []
        _ = try store.range(all.rawSpan, end.rawSpan, options, into: &whole)
        var cursor: RangeCursor? = try store.openRange(all.rawSpan, end.rawSpan, options)
        rewrite()
        try store.compact(store.currentRevision)
        #expect(!store.isCompactionBlocked, "what was superseded before the revision that is read can go")
        while !store.isCompactionBlocked { #expect(!store.compactionStep(budget: 7)) }
        #expect(store.operations.compacted == 50)

        var bytes: [UInt8] = []
        while cursor?.isFinished == false { try store.read(&cursor!, weightMax: 1_000, into: &bytes) }
        #expect(bytes == whole)
        options.revision = before
        #expect(throws: KeyValueError.compacted) { try store.openRange(all.rawSpan, end.rawSpan, options) }
        cursor = nil
        #expect(!store.isCompactionBlocked)
        while !store.compactionStep(budget: 7) {}
        #expect(store.operations.compacted == 100)
    }
}
