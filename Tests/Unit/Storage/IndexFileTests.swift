// The saved index file is valid for one store, and only as long as every writer of that store maintains it.

import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import Testing

@Suite struct IndexFileTests {
    let place = StorageTestDirectory()

    private func put(_ store: LMDBStore, _ keys: KeyValueStore, _ count: Int) {
        let value = bytes("value")
        for i in 0..<count {
            let key = bytes("key/\(i)")
            keys.beginWrite()
            keys.put(key.rawSpan, value.rawSpan, lease: 0)
            _ = keys.endWrite()
        }
        commit(store, keys)
    }

    private func commit(_ store: LMDBStore, _ keys: KeyValueStore) {
        store.submit(keys.takeBatch())
        store.waitUntilCommitted()
        keys.batchCommitted(store.committedBatch)
    }

    /// Creates a store with `count` keys and a saved index, and returns its hash.
    private func makeStoreWithIndex(_ name: String, _ count: Int) throws -> StoreHash {
        try LMDBStore.create(place(name))
        let store = try LMDBStore.open(place(name))
        let keys = try KeyValueStore(store)
        put(store, keys, count)
        let hash = try keys.hash(0)
        keys.releaseView()
        try store.saveIndex { keys.save([], to: $0) }
        return hash
    }

    private func hasIndex(_ name: String) throws -> Bool { try LMDBStore.open(place(name)).savedIndex() != nil }

    /// Opens the store, whose index must be taken from the file, and changes it. Returns its hash.
    private func reopen(_ name: String, _ hash: StoreHash, _ change: (LMDBStore, KeyValueStore) throws -> Void) throws -> StoreHash {
        var options = StoreOptions()
        options.keptIndexBytesMin = 0
        let store = try LMDBStore.open(place(name), options)
        let keys = try KeyValueStore(store)
        #expect(!keys.hasReadAll)
        #expect(try keys.hash(hash.revision).hash == hash.hash)
        try change(store, keys)
        defer { keys.releaseView() }
        return try keys.hash(0)
    }

    @Test func `a saved index stays valid across restarts and writes`() throws {
        var hash = try makeStoreWithIndex("store", 100)
        for round in 0..<6 {
            hash = try reopen("store", hash) { store, keys in
                put(store, keys, 10 * round)
                let (from, to) = (bytes("key/\(round)"), bytes("key/\(round + 1)"))
                keys.beginWrite()
                _ = keys.deleteRange(from.rawSpan, to.rawSpan)
                _ = keys.endWrite()
                commit(store, keys)
                guard round % 2 == 1 else { return }
                // After the compaction, the store's revisions no longer show the deletions.
                try keys.compact(keys.currentRevision)
                while !keys.compactionStep(budget: 20) { commit(store, keys) }
                commit(store, keys)
            }
        }
        hash = try reopen("store", hash) { _, _ in }
        #expect(StoreVerifier.run(place("store")).isGood)
        // A start that reads all revisions agrees.
        #expect(unlink(place("store/index")) == 0)
        let store = try LMDBStore.open(place("store"))
        let keys = try KeyValueStore(store)
        #expect(try keys.hasReadAll && keys.hash(0) == hash)
        keys.releaseView()
    }

    @Test func `an index can be saved while the store is written`() throws {
        var hash = try makeStoreWithIndex("store", 100)
        hash = try reopen("store", hash) { store, keys in
            let file = try store.beginIndex()
            var walk = keys.beginIndexSave()
            while !walk.isFinished {
                keys.save(&walk, keysMost: 7) { _ in 0 }
                put(store, keys, 3)
            }
            walk.takeChunks().write(to: file)
            try file.finish()
            let failure = Mutex<StoreError?>(nil)
            store.use(file) { error in failure.withLock { $0 = error } }
            store.waitUntilCommitted()
            #expect(failure.withLock { $0 } == nil)
            keys.didSaveIndex(walk)
            put(store, keys, 5)
        }
        _ = try reopen("store", hash) { _, _ in }
    }

    @Test(arguments: [false, true]) func `a write that does not maintain the saved index invalidates it`(usesIt: Bool) throws {
        _ = try makeStoreWithIndex("store", 100)
        #expect(link(place("store/index"), place("kept")) == 0)
        if usesIt {
            // Such a small index is used for one start only.
            let store = try LMDBStore.open(place("store"))
            let keys = try KeyValueStore(store)
            #expect(!keys.hasReadAll)
            put(store, keys, 1)
        } else {
            let store = try LMDBStore.open(place("store"))
            var batch = StoreBatch(number: 1)
            batch.put(.meta, bytes("a"), bytes("b"))
            store.submit(batch)
            store.waitUntilCommitted()
        }
        #expect(access(place("store/index"), F_OK) != 0)
        #expect(rename(place("kept"), place("store/index")) == 0)
        #expect(try !hasIndex("store"))
    }

    @Test func `another store's index and a damaged one are rejected`() throws {
        let hash = try makeStoreWithIndex("store", 100)
        _ = try makeStoreWithIndex("other", 100)
        let file = place("store/index")
        #expect(rename(file, place("kept")) == 0)
        #expect(try !hasIndex("store"))
        #expect(rename(place("other/index"), file) == 0)
        #expect(try !hasIndex("store"))

        // One bit somewhere in its middle.
        #expect(rename(place("kept"), file) == 0)
        let descriptor = open(file, O_RDWR)
        var byte: UInt8 = 0
        #expect(pread(descriptor, &byte, 1, 6000) == 1)
        byte ^= 4
        #expect(pwrite(descriptor, &byte, 1, 6000) == 1)
        let store = try LMDBStore.open(place("store"))
        let keys = try KeyValueStore(store)
        #expect(try keys.hash(0) == hash)
        keys.releaseView()
        close(descriptor)
    }
}
