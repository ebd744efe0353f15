// A compressing store must behave like one that does not compress, apart from the size of its file.

import Formats
import Linux
import MVCC
import Primitives
import TestSupport
import Testing

@testable import LMDB

@Suite struct CompressionTests {
    let place = StorageTestDirectory()

    private func record(_ revision: Int64, _ value: Bytes) -> Bytes {
        var record: Bytes = []
        let key = bytes("key \(revision)")
        StoredKeyValue.append(key: key.rawSpan, value: value.rawSpan, create: 2, mod: revision, version: 1, lease: 9, to: &record)
        return record
    }

    private func records(_ view: any StoreView) -> [Bytes] {
        var all: [Bytes] = []
        view.scan(.key, from: [], to: nil) {
            all.append(Bytes($1))
            return true
        }
        return all
    }

    @Test func `records and reported sizes equal those without compression, through deletions, defragmentation and reopening`() throws {
        let seed = try #require(UInt64(ExternalTools.seed))
        var random = SeededRandom(seed: seed)
        try LMDBStore.create(place("plain"), format: .checksums)
        try LMDBStore.create(place("compressed"))
        for round in Int64(0)..<4 {
            let (plain, compressed) = (try LMDBStore.open(place("plain")), try LMDBStore.open(place("compressed")))
            var batch = StoreBatch(number: 1)
            for revision in round * 30 + 2..<round * 30 + 32 {
                let noise = (0..<Int.random(in: 2_500...9_000, using: &random)).map { _ in UInt8.random(in: 0...255, using: &random) }
                let value = noise + Bytes(repeating: 1, count: revision % 4 == 0 ? 0 : 50_000)
                batch.put(.key, RevisionKey.encode(Revision(main: revision)), record(revision, value), append: true)
                let older = RevisionKey.encode(Revision(main: revision / 2))
                if revision % 3 == 0 { batch.delete(.key, older) } else if revision % 5 == 0 { batch.put(.key, older, record(2, value)) }
            }
            for store in [plain, compressed] {
                store.submit(batch)
                store.waitUntilCommitted()
                guard round == 2 else { continue }
                let ended = BlockingQueue<DefragmentationError?>()
                store.defragment { ended.push($0) }
                #expect(ended.takeAll() == [nil])
            }
            #expect(records(compressed.view()) == records(plain.view()), "seed \(seed)")
            #expect(compressed.usedBytes == plain.usedBytes && compressed.fileBytes < plain.fileBytes / 2, "seed \(seed)")
        }
    }

    @Test func `ignoring values keeps everything else, and bytes that look compressed are preserved`() throws {
        try LMDBStore.create(place("store"))
        let store = try LMDBStore.open(place("store"))
        let original = record(2, Bytes(repeating: 1, count: 9_000))
        let written = [original, CompressedRecord.compress(original.rawSpan, with: store.environment.writer.compressor), [0x07]]
        var batch = StoreBatch(number: 1)
        for (i, record) in written.enumerated() { batch.put(.key, RevisionKey.encode(Revision(main: Int64(i + 2))), record) }
        store.submit(batch)
        store.waitUntilCommitted()
        let view = store.view()
        view.ignoringValues { #expect(records(view).first == record(2, Bytes(repeating: 0, count: 9_000))) }
        #expect(records(view) == written && store.damage.isEmpty)
    }
}
