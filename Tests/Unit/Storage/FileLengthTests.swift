// A store file may end before LMDB's last page. It must open then, and must be refused when a page that is in use is missing.

import Glibc
import MVCC
import Primitives
import TestSupport
import Testing

@testable import LMDB

@Suite struct FileLengthTests {
    let place = StorageTestDirectory()

    private func fileBytes(_ store: String) -> Int {
        var status = stat()
        return stat(place(store) + "/data.mdb", &status) == 0 ? Int(status.st_size) : -1
    }

    private func copyStore(length: Int) throws {
        mkdir(place("copy"), 0o700)
        try #require(Subprocess.run("/bin/cp", [place("store/data.mdb"), place("copy/data.mdb")]).status == 0)
        try #require(truncate(place("copy/data.mdb"), length) == 0)
    }

    /// Commits batches that add records and delete most of them again, as a compaction does. Calls `check` after each commit.
    private func churn(seed: UInt64, rounds: Int, _ check: (_ model: [Bytes: Bytes], _ isShort: Bool) throws -> Void) throws {
        var random = SeededRandom(seed: seed)
        try LMDBStore.create(place("store"))
        let store = try LMDBStore.open(place("store"))
        var model: [Bytes: Bytes] = [:]
        var next = 100_000
        for round in 1...rounds {
            var batch = StoreBatch(number: UInt64(round))
            let first = next
            next += Int.random(in: 50...100, using: &random) * round
            for i in first..<next { batch.put(.key, bytes("k\(i)"), Bytes(repeating: 1, count: 500), append: true) }
            let kept = Int.random(in: 0...5, using: &random)
            for i in first..<first + kept { model[bytes("k\(i)")] = Bytes(repeating: 1, count: 500) }
            // Pages at the end of the file stay unwritten when they are freed first.
            for i in (first + kept..<next).reversed() { batch.delete(.key, bytes("k\(i)")) }
            store.submit(batch)
            store.waitUntilCommitted()
            try check(model, fileBytes("store") < store.environment.extentBytes())
        }
    }

    @Test func `every committed state opens, also when the file ends before the last page`() throws {
        let seed = UInt64(ExternalTools.seed) ?? 1
        var shortFiles = 0
        try churn(seed: seed, rounds: 15) { model, isShort in
            if isShort { shortFiles += 1 }
            try copyStore(length: fileBytes("store"))
            #expect(StoreVerifier.run(place("copy")).isGood, "seed \(seed)")
            let copy = try LMDBStore.open(place("copy"))
            #expect(copy.view().pairs(.key) == model, "seed \(seed)")
            #expect(try copy.scrub().step(ScrubProgress(), bytesMax: .max).isAtEnd, "seed \(seed)")
            var batch = StoreBatch(number: 1)
            for i in 0..<300 { batch.put(.lease, bytes("l\(i)"), Bytes(repeating: 2, count: 3000)) }
            copy.submit(batch)
            copy.waitUntilCommitted()
            #expect(copy.view().pairs(.lease).count == 300, "seed \(seed)")
        }
        #expect(shortFiles > 0, "seed \(seed): the workload must produce short files")
    }

    @Test func `a file truncated at any page is refused, or has lost only free pages`() throws {
        let seed = UInt64(ExternalTools.seed) ?? 1
        var last: [Bytes: Bytes] = [:]
        try churn(seed: seed, rounds: 4) { model, _ in last = model }
        try copyStore(length: fileBytes("store"))
        var refused = 0
        for length in stride(from: fileBytes("store"), through: 8192, by: -2048) {
            try #require(truncate(place("copy/data.mdb"), length) == 0)
            let isGood = StoreVerifier.run(place("copy")).isGood
            do throws(StoreError) {
                let store = try LMDBStore.open(place("copy"))
                #expect(isGood && store.view().pairs(.key) == last, "seed \(seed), length \(length)")
            } catch {
                refused += 1
                #expect(!isGood && error.isDamage, "seed \(seed), length \(length): \(error)")
            }
        }
        #expect(refused > 0)
    }
}
