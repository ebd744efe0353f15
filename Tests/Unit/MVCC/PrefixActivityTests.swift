// The estimate for each prefix is close to what was written there, and expires after an hour.

import Primitives
import Testing

@testable import MVCC

@Suite struct PrefixActivityTests {
    private func write(_ kv: KeyValueStore, _ body: () -> Void) {
        kv.beginWrite()
        body()
        kv.endWrite()
    }

    private func put(_ kv: KeyValueStore, _ key: String, _ count: Int) {
        write(kv) { kv.put(Bytes(key.utf8).rawSpan, Bytes(repeating: 7, count: count).rawSpan, lease: 0) }
    }

    private func line(_ kv: KeyValueStore, _ prefix: String) -> PrefixWriteStatistics.PrefixStatistics {
        kv.activity.busiest(10).first { $0.prefix == Bytes(prefix.utf8) } ?? PrefixWriteStatistics.PrefixStatistics(prefix: [])
    }

    @Test func `writes, growth and shrinkage are reported separately`() throws {
        let kv = try KeyValueStore(InMemoryStore())
        var random = SeededRandom(seed: 5)
        for round in 0..<40_000 {
            // Always the same keys: much is written, and nothing grows.
            put(kv, "/registry/leases/\(round % 50)", 400)
            if round % 4 == 0 { put(kv, "/registry/events/\(round)", Int.random(in: 200..<1_400, using: &random)) }
        }
        // 16 MB of leases, and 8 MB of events.
        #expect((15_000_000..<19_000_000).contains(line(kv, "/registry/leases/").written))
        #expect(abs(line(kv, "/registry/leases/").growth) < 300_000)
        #expect((7_000_000..<10_000_000).contains(line(kv, "/registry/events/").growth))
        #expect(kv.activity.busiest(1).map(\.prefix) == [Bytes("/registry/leases/".utf8), Bytes("/registry/events/".utf8)])

        for _ in 1...PrefixWriteStatistics.periods { kv.activity.startPeriod() }
        #expect(kv.activity.busiest(10).isEmpty)
        write(kv) { _ = kv.deleteRange(Bytes("/registry/events/".utf8).rawSpan, Bytes("/registry/events0".utf8).rawSpan) }
        #expect((-10_000_000 ..< -7_000_000).contains(line(kv, "/registry/events/").growth))
        #expect(line(kv, "/registry/events/").written == 0)
    }

    @Test(arguments: [("/a/b/c/d", "/a/b/"), ("/a/b", "/a/"), ("/a", ""), ("a/b/c", "a/b/"), ("plain", ""), ("", ""), ("//x", "//")])
    func `a prefix has two parts`(key: String, prefix: String) {
        #expect(PrefixWriteStatistics.prefix(Bytes(key.utf8).rawSpan) == Bytes(prefix.utf8))
    }

    @Test func `a client that uses a new prefix for each key cannot grow the table`() throws {
        let kv = try KeyValueStore(InMemoryStore())
        for number in 0..<1_000 { put(kv, "/\(number)/x", 70_000) }
        for _ in 0..<5 { put(kv, "/true/x", 70_000) }
        #expect(kv.activity.busiest(10_000).count <= PrefixWriteStatistics.prefixesMax)
        #expect(kv.activity.busiest(1).first?.prefix == Bytes("/true/".utf8))
    }
}
