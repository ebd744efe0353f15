// However many watchers want an event, its records are read once, and watchers that want the same events share their bytes.

import Primitives
import Protobuf
import Testing

@testable import MVCC

private final class CountingStore: OrderedStore, StoreView {
    private let disk = InMemoryStore()
    var reads = 0

    var committedBatch: UInt64 { disk.committedBatch }
    var allocatedBytes: Int { disk.allocatedBytes }
    var usedBytes: Int { disk.usedBytes }
    func view() -> any StoreView { self }
    func submit(_ batch: StoreBatch) { disk.submit(batch) }
    func count(_ table: StoreTable) -> Int { disk.view().count(table) }

    func get(_ table: StoreTable, _ key: RawSpan, _ body: (RawSpan?) -> Void) {
        reads += 1
        disk.view().get(table, key, body)
    }

    func scan(_ table: StoreTable, from: [UInt8], to: [UInt8]?, _ body: (RawSpan, RawSpan) -> Bool) {
        disk.view().scan(table, from: from, to: to) { key, value in
            reads += 1
            return body(key, value)
        }
    }
}

@Suite struct WatchFanOutTests {
    private let disk = CountingStore()
    private let store: KeyValueStore

    init() throws { store = try KeyValueStore(disk) }

    private func write(keys: UInt8, _ value: Bytes) {
        store.beginWrite()
        for key in (1...keys).map({ [$0] }) { store.put(key.rawSpan, value.rawSpan, lease: 0) }
        store.endWrite()
    }

    private func commit() {
        disk.submit(store.takeBatch())
        store.batchCommitted(disk.committedBatch)
    }

    @Test(arguments: [1, 4] as [UInt8], [true, false])
    func `each record is read once for all watchers`(keys: UInt8, isLive: Bool) throws {
        let (hub, sink) = (WatchHub(seed: 1), TestSink())
        let (old, new) = (Bytes(repeating: 1, count: 70_000), Bytes(repeating: 2, count: 10_000))
        write(keys: keys, old)
        commit()
        let revision = store.currentRevision + 1
        if !isLive {
            write(keys: keys, new)
            commit()
        }
        // Three clients watch the same overlapping ranges. Odd IDs want previous values.
        for tag in 1...3 as ClosedRange<UInt64> {
            sink.room[tag] = .max
            let stream = hub.open(tag: tag)
            for id in 0..<2 * keys {
                var request = WatcherRequest()
                (request.key, request.end, request.previousPairs, request.startRevision) = ([1], [2 + id / 2], id % 2 == 1, revision)
                _ = try hub.create(request, on: stream, store)
            }
        }
        if isLive { write(keys: keys, new) }
        disk.reads = 0
        if isLive { hub.notify(store, sink) } else { #expect(hub.catchUp(store, sink)) }
        #expect(disk.reads == Int(keys) * (isLive ? 1 : 2))

        var blocks: [ObjectIdentifier] = []
        for delivery in sink.taken {
            guard case .events(let block, _) = delivery.content else { continue }
            blocks.append(ObjectIdentifier(block))
            let events = try WatchResponse(decoding: block.bytes).events
            #expect(events.count == 1 + Int(delivery.watchID) / 2)
            #expect(events.allSatisfy { $0.kv?.value == new && $0.prevKv?.value == (delivery.watchID % 2 == 1 ? old : nil) })
        }
        #expect(blocks.count == 6 * Int(keys) && Set(blocks).count == 2 * Int(keys))
    }
}
