// When every record has to come from the disk, each step of a long read ends after a few records. The model tests check that the responses
// stay the same: some of their seeds simulate disk waits too.

import Primitives
import Protobuf
import Testing

@testable import MVCC

@Suite struct DiskWaitTests {
    private static let keys = 400
    private let first: Bytes = [1]
    private let end: Bytes = [2]
    private let store: KeyValueStore

    /// Each key was written twice, and nothing is left in the member's own memory.
    init() throws {
        let disk = InMemoryStore()
        store = try KeyValueStore(disk)
        for number in 0..<2 * Self.keys {
            let (key, value): (Bytes, Bytes) = (Self.key(number % Self.keys), [UInt8(number % 251)])
            store.beginWrite()
            store.put(key.rawSpan, value.rawSpan, lease: 0)
            store.endWrite()
        }
        disk.submit(store.takeBatch())
        store.batchCommitted(disk.committedBatch)
        store.diskStalls.check = { true }
    }

    private static func key(_ number: Int) -> Bytes { [1, UInt8(number >> 8), UInt8(number & 255)] }

    private func steps(until isDone: () throws -> Bool) rethrows -> Int {
        var count = 1
        while try !isDone() { count += 1 }
        return count
    }

    @Test(arguments: [RangeOptions.SortOrder.none, .descend], [false, true])
    func `a range defers all but its first pairs`(order: RangeOptions.SortOrder, keysOnly: Bool) throws {
        var (options, bytes) = (RangeOptions(), Bytes())
        (options.order, options.keysOnly) = (order, keysOnly)
        let result = try store.range(first.rawSpan, end.rawSpan, options, weightMax: 1 << 20, into: &bytes)
        #expect(result.pairs == 2 && result.remainder != nil)
        #expect(try store.range(first.rawSpan, end.rawSpan, options, into: &bytes).pairs == Self.keys, "unless it must not be cut")
    }

    enum Need: CaseIterable { case lengthsOfKeys, values, formerNumbers }

    @Test(arguments: Need.allCases)
    func `sizes that the index lacks are measured in small steps`(need: Need) throws {
        var (options, bytes) = (RangeOptions(), Bytes())
        switch need {
        case .lengthsOfKeys: options.keysOnly = true
        case .values: options.target = .value
        case .formerNumbers: (options.revision, options.minCreateRevision) = (Int64(Self.keys), 1)
        }
        let result = try store.range(first.rawSpan, end.rawSpan, options, weightMax: 0, into: &bytes)
        let rest = ResponseCursor(try #require(result.remainder).cursor)
        #expect(try steps { try rest.measure(store) } >= Self.keys / 3)
    }

    @Test func `the response of a transaction with many single reads is split`() throws {
        let reads = (0..<100).map { RequestOp(request: .requestRange(RangeRequest(key: Self.key($0)))) }
        var (request, bytes) = (TxnRequest(success: reads).encoded(), Bytes())
        #expect(try store.readOnlyTxn(request.rawSpan, weightMax: 1 << 20, into: &bytes).remainder != nil)
        #expect(bytes.count < 100)
        let compare = Compare(result: .notEqual, target: .value, key: first, rangeEnd: end)
        request = TxnRequest(compare: [compare]).encoded()
        let compares = IncrementalCompareEvaluator(request)
        #expect(steps { compares.step(store, budget: 10_000) } >= Self.keys / 2)
    }

    @Test(arguments: [true, false])
    func `a watcher's previous pairs are deferred only if they are on the disk`(isCold: Bool) throws {
        let (hub, sink) = (WatchHub(seed: 1), TestSink())
        sink.room[9] = .max
        var request = WatcherRequest()
        (request.key, request.end, request.previousPairs) = (first, end, true)
        _ = try hub.create(request, on: hub.open(tag: 9), store)
        let last = Self.key(100)
        store.beginWrite()
        #expect(store.deleteRange(first.rawSpan, last.rawSpan) == 100)
        store.endWrite()
        store.diskStalls.check = { isCold }
        hub.notify(store, sink)
        #expect(hub.isNotifying == isCold)
        while hub.isNotifying { hub.continueNotifying(store, sink) }
        #expect(hub.eventsDelivered == 100)
    }

    @Test func `hashes and history are read in small steps`() throws {
        var job = try store.beginHash(0)
        #expect(steps { store.hashStep(&job, budget: 10_000) != nil } >= 2 * Self.keys / 10)

        let (hub, sink) = (WatchHub(seed: 1), TestSink())
        sink.room[9] = .max
        var request = WatcherRequest()
        (request.key, request.end, request.startRevision) = (first, end, 1)
        _ = try hub.create(request, on: hub.open(tag: 9), store)
        #expect(steps { hub.catchUp(store, sink) } >= 2 * Self.keys / 10)
        #expect(hub.eventsDelivered == UInt64(2 * Self.keys))
    }
}
