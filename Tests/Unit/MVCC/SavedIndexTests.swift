// The index that a stopped member leaves for its next start. `StoreModelTests` compares stores that begin with one with the model.

import Glibc
import TestSupport
import Testing

@testable import MVCC
@testable import Primitives

@Suite struct SavedIndexTests {
    private static func fill(_ store: KeyValueStore, _ disk: InMemoryStore, _ count: Int) {
        let value: [UInt8] = [0x76]
        for i in 0..<count {
            let key = [UInt8]("key/\(i * 7 % count)".utf8)
            store.beginWrite()
            store.put(key.rawSpan, value.rawSpan, lease: 0)
            _ = store.endWrite()
        }
        disk.submit(store.takeBatch())
        store.batchCommitted(disk.committedBatch)
    }

    private static func saved(_ store: KeyValueStore) -> [[UInt8]] {
        let file = InMemorySavedKeyIndex()
        store.save([([0x61], 7)], to: file)
        return file.portions
    }

    /// The saved index as a running member writes it.
    private static func walked(_ store: KeyValueStore) -> [[UInt8]] {
        let file = InMemorySavedKeyIndex()
        var walk = store.beginIndexSave()
        while !walk.isFinished {
            store.save(&walk, keysMost: 20) { $0.elementsEqual([UInt8]("key/1".utf8).rawSpan) ? 7 : 0 }
            walk.takeChunks().write(to: file)
        }
        return file.portions
    }

    private static func golden(_ name: String, _ make: () -> [[UInt8]]) -> [[UInt8]] {
        if getenv("REWRITE_GOLDEN") != nil {
            let path = #filePath.replacing("SavedIndexTests.swift", with: "Data/" + name)
            let file = fopen(path, "w")
            _ = fputs(make().map { Hexadecimal.encode($0) + "\n" }.joined(), file)
            _ = fclose(file)
        }
        return RecordedFiles.lines(name).map { Hexadecimal.decode(String(decoding: $0, as: UTF8.self)) ?? [] }
    }

    @Test(arguments: [false, true]) func `a truncated index or one with another layout is rejected`(whileServing: Bool) throws {
        let disk = InMemoryStore()
        let store = try KeyValueStore(disk)
        Self.fill(store, disk, 3000)
        let portions = whileServing ? Self.walked(store) : Self.saved(store)
        #expect(SavedKeyIndex(InMemorySavedKeyIndex(portions))?.index.count == 3000)
        for count in portions.indices { #expect(SavedKeyIndex(InMemorySavedKeyIndex(Array(portions[..<count]))) == nil) }
        var other = portions
        other[0][0] ^= 1
        #expect(SavedKeyIndex(InMemorySavedKeyIndex(other)) == nil)
    }

    /// An entry with a history so long that it has chunks of its own, and one that had them.
    @Test func `large blocks and free blocks are restored`() throws {
        let disk = InMemoryStore()
        let store = try KeyValueStore(disk)
        let value: [UInt8] = [0x76]
        for key in [[0x61], [0x62]] as [[UInt8]] {
            for _ in 0..<25_000 {
                store.beginWrite()
                store.put(key.rawSpan, value.rawSpan, lease: 0)
                _ = store.endWrite()
            }
            disk.submit(store.takeBatch())
            store.batchCommitted(disk.committedBatch)
            if key == [0x61] {
                try store.compact(store.currentRevision)
                while !store.compactionStep(budget: 10_000) {}
            }
        }
        disk.submit(store.takeBatch())
        store.batchCommitted(disk.committedBatch)
        disk.saveIndex { store.save([], to: $0) }
        let copy = disk.crashed()
        let again = try KeyValueStore(copy)
        again.index.verify()
        #expect(again.indexUsedBytes == store.indexUsedBytes && again.indexAllocatedBytes == store.indexAllocatedBytes)
        #expect(try again.hash(40_000).hash == store.hash(40_000).hash)
        try again.compact(again.currentRevision)
        while !again.compactionStep(budget: 10_000) {}
        Self.fill(again, copy, 1000)
        again.index.verify()
    }

    /// This release must read the index that an older one saved. If the test fails, increment `SavedKeyIndex.layout` or
    /// `IncrementalKeyIndexFormat.layout`, and then rewrite the files with REWRITE_GOLDEN=1.
    @Test(arguments: [false, true]) func `a golden index of the current layout still loads correctly`(whileServing: Bool) throws {
        let disk = InMemoryStore()
        let store = try KeyValueStore(disk)
        Self.fill(store, disk, 70)
        Self.fill(store, disk, 9)
        store.beginWrite()
        let (from, to) = ([UInt8]("key/3".utf8), [UInt8]("key/5".utf8))
        let deleted = store.deleteRange(from.rawSpan, to.rawSpan)
        _ = store.endWrite()
        #expect(deleted > 2)
        disk.submit(store.takeBatch())
        store.batchCommitted(disk.committedBatch)
        let portions = Self.golden(whileServing ? "saved-keys.txt" : "saved-index.txt") {
            whileServing ? Self.walked(store) : Self.saved(store)
        }
        let saved = try #require(SavedKeyIndex(InMemorySavedKeyIndex(portions)))
        saved.index.verify()
        #expect(saved.currentRevision == store.currentRevision && saved.queues.tombstones.count == store.compactor.queues.tombstones.count)
        #expect(saved.queues.superseded.count == store.compactor.queues.superseded.count && saved.leases.map(\.lease) == [7])
        for i in 0..<70 {
            let key = [UInt8]("key/\(i)".utf8)
            for revision in 1...store.currentRevision {
                #expect(saved.index.version(of: key.rawSpan, at: revision) == store.index.version(of: key.rawSpan, at: revision))
            }
        }
    }
}
