// The usage of a prefix always equals its stored size, and a request is charged at least what it adds.

import Primitives
import Protobuf
import TestSupport
import Testing

@testable import MVCC

@Suite struct PrefixQuotasTests {
    private func bytes(_ text: String) -> Bytes { Bytes(text.utf8) }

    private func change(_ kv: KeyValueStore, _ quotas: PrefixQuotas, _ body: () -> Void) {
        kv.beginWrite()
        body()
        if kv.endWrite() { while !quotas.update(kv, budget: 2) {} }
    }

    private func put(_ kv: KeyValueStore, _ key: String, _ count: Int) {
        kv.put(bytes(key).rawSpan, Bytes(repeating: 7, count: count).rawSpan, lease: 0)
    }

    private func set(_ kv: KeyValueStore, _ quotas: PrefixQuotas, _ prefix: String, _ limit: String) {
        change(kv, quotas) { kv.put((PrefixQuotas.rulePrefix + bytes(prefix)).rawSpan, bytes(limit).rawSpan, lease: 0) }
    }

    @Test(arguments: 1...4) func `usage equals the stored size after any history`(seed: UInt64) throws {
        var random = SeededRandom(seed: seed)
        let disk = InMemoryStore()
        let kv = try KeyValueStore(disk)
        let quotas = PrefixQuotas()
        let prefixes = ["/", "/a", "/a/1", "/b/"]
        for round in 0..<500 {
            if round % 97 == 0 { set(kv, quotas, prefixes[round / 97 % 4], "1000") }
            change(kv, quotas) {
                // A transaction may write each key only once.
                for digit in Set((0..<3).map { _ in Int.random(in: 0..<20, using: &random) }).sorted() {
                    let key = "/\(digit % 2 == 0 ? "a" : "b")/\(digit)"
                    // Beyond 64 KiB the index does not know the size.
                    let size = Int.random(in: 0..<20, using: &random) == 0 ? 70_000 : Int.random(in: 0..<300, using: &random)
                    if Bool.random(using: &random) { put(kv, key, size) } else { _ = kv.deleteRange(bytes(key).rawSpan, Bytes().rawSpan) }
                }
            }
            if round % 50 == 0 {
                disk.submit(kv.takeBatch())
                disk.commit(1)
                kv.batchCommitted(disk.committedBatch)
                kv.releaseView()
            }
            let measured = PrefixQuotas()
            measured.reload(kv)
            #expect(quotas.quotas == measured.quotas, "seed \(seed) round \(round)")
        }
        #expect(quotas.quotas.count == 4)
        let afterStart = PrefixQuotas()
        afterStart.reload(kv)
        #expect(afterStart.quotas == quotas.quotas)
    }

    /// Random operations on a few keys, so that deletions repeat and overlap with each other and with puts.
    private func operations(depth: Int, _ random: inout SeededRandom) -> [RequestOp] {
        (0..<Int.random(in: 0...4, using: &random)).map { _ in
            let key = Self.modelKeys.randomElement(using: &random)!
            switch Int.random(in: 0..<(depth < 4 ? 8 : 6), using: &random) {
            case 0...2: return TxnTests.put(key, String(repeating: "v", count: Int.random(in: 0..<900, using: &random)))
            case 3: return TxnTests.delete(key)
            case 4: return TxnTests.delete(key, bytes(Self.modelKeys.randomElement(using: &random)!))
            case 5: return TxnTests.delete(key, [0])
            default: return RequestOp(request: .requestTxn(transaction(depth: depth + 1, &random)))
            }
        }
    }

    private func transaction(depth: Int, _ random: inout SeededRandom) -> TxnRequest {
        let isAbsent = TxnTests.compare(Self.modelKeys.randomElement(using: &random)!, "", .create, .equal, .createRevision(0))
        return TxnRequest(compare: [isAbsent], success: operations(depth: depth, &random), failure: operations(depth: depth, &random))
    }

    /// They sort after the rules, which open-ended deletions would otherwise remove.
    private static let modelKeys = ["t/a/1", "t/a/2", "t/a/3", "t/a/x/1", "t/a/x/2", "t/b/1", "t/b/2", "u"]

    /// The model is the sum of the encoded pairs that a reader gets.
    @Test func `under random transactions the counters match the model and no request adds more than it was charged`() throws {
        let seed = try #require(UInt64(ExternalTools.seed))
        var random = SeededRandom(seed: seed)
        let kv = try KeyValueStore(InMemoryStore())
        let quotas = PrefixQuotas()
        for (prefix, limit) in [("t/", "2500"), ("t/a/", "1800"), ("t/a/x/", "1000")] { set(kv, quotas, prefix, limit) }
        func model() -> [Int] {
            quotas.quotas.map { quota in
                Self.modelKeys.map(bytes).filter { $0.starts(with: quota.prefix) }
                    .reduce(0) { sum, key in sum + (kv.keyValue(key.rawSpan, at: kv.currentRevision)?.count ?? 0) }
            }
        }
        var (applied, refused) = (0, 0)
        for round in 0..<3_000 {
            let request = transaction(depth: 0, &random).encoded()
            guard (try? TxnValidator.check(request.rawSpan, operationsMax: 128)) != nil else { continue }
            let growth = quotas.growth(ofTxn: request.rawSpan, kv)
            guard quotas.exceededQuota(growth) == nil else {
                refused += 1
                continue
            }
            let before = model()
            var response: Bytes = []
            if try kv.txn(request.rawSpan, leaseExists: { _ in true }, into: &response).changed { quotas.update(kv, budget: .max) }
            applied += 1
            try #require(quotas.quotas.map(\.used) == model(), "seed \(seed) round \(round)")
            for (quota, before) in zip(quotas.quotas, before) {
                let charged = growth.byPrefix.first { $0.prefix == quota.prefix }?.bytes ?? 0
                try #require(quota.used - before <= charged && quota.used <= quota.limit, "seed \(seed) round \(round)")
            }
        }
        #expect(quotas.quotas.count == 3)
        #expect(applied > 300 && refused > 30, "seed \(seed): \(applied) applied, \(refused) refused")
    }

    @Test func `a put is refused for its growth, and a shrinking put never is`() throws {
        let kv = try KeyValueStore(InMemoryStore())
        let quotas = PrefixQuotas()
        set(kv, quotas, "/a/", "1000")
        func growth(_ key: String, _ count: Int) throws -> PrefixQuotas.UsageIncrease {
            let request = PutRequest(key: bytes(key), value: Bytes(repeating: 7, count: count)).encoded()
            return quotas.growth(ofPut: try PutRequestView(decoding: request.rawSpan), kv)
        }
        #expect(try growth("/b/1", 5_000).isEmpty)
        #expect(try quotas.exceededQuota(growth("/a/1", 900)) == nil)
        #expect(try quotas.exceededQuota(growth("/a/1", 1_000))?.prefix == bytes("/a/"))
        change(kv, quotas) { put(kv, "/a/1", 900) }
        #expect(try growth("/a/1", 800).isEmpty)
        #expect(try quotas.exceededQuota(growth("/a/2", 100)) != nil)
        // Lowering a quota below the current usage deletes no keys.
        set(kv, quotas, "/a/", "10")
        #expect(try growth("/a/1", 800).isEmpty && quotas.exceededQuota(growth("/a/1", 901)) != nil)
        set(kv, quotas, "/a/", "2000")
        let onItsWay = try growth("/a/2", 900)
        quotas.reserve(onItsWay)
        #expect(try quotas.exceededQuota(growth("/a/3", 900)) != nil, "the space is reserved for other writes")
        quotas.release(onItsWay)
        #expect(try quotas.exceededQuota(growth("/a/3", 900)) == nil)
        set(kv, quotas, "/a/", "many")
        #expect(quotas.isEmpty && quotas.ignored == [bytes("/a/")])
    }

    @Test func `a transaction counts by its larger branch, and deletions earn no credit`() throws {
        let kv = try KeyValueStore(InMemoryStore())
        let quotas = PrefixQuotas()
        set(kv, quotas, "/a/", "1000")
        change(kv, quotas) { self.put(kv, "/a/1", 900) }
        func put(_ key: String) -> RequestOp {
            RequestOp(request: .requestPut(PutRequest(key: bytes(key), value: Bytes(repeating: 7, count: 900))))
        }
        func delete(_ key: String, _ end: String = "") -> RequestOp {
            RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: bytes(key), rangeEnd: bytes(end))))
        }
        func isRefused(_ txn: TxnRequest) -> Bool { quotas.exceededQuota(quotas.growth(ofTxn: txn.encoded().rawSpan, kv)) != nil }
        #expect(isRefused(TxnRequest(success: [put("/a/2")])))
        #expect(isRefused(TxnRequest(success: [delete("/a/1")], failure: [put("/a/2")])), "either branch may run")
        #expect(isRefused(TxnRequest(success: [delete("/a/1"), put("/a/2")])), "concurrent requests could name the same deletion")
        #expect(isRefused(TxnRequest(success: [put("/a/2"), delete("/a/", "/a/2")])))
        #expect(!isRefused(TxnRequest(success: [put("/a/1")], failure: [put("/a/1")])), "only one branch runs")
        #expect(isRefused(TxnRequest(success: [RequestOp(request: .requestTxn(TxnRequest(success: [put("/a/2")])))])))
        #expect(!isRefused(TxnRequest(success: [delete("/a/1")], failure: [put("/b/2")])))
    }
}
