import Linux
import Testing

@Suite struct `Linux: lookups` {
    @Test func `a quick lookup is never answered from the cache`() {
        let cache = LookupCache<Int>(timeout: 600_000_000_000)
        #expect(cache.value(for: "kv1") { 1 } == 1)
        #expect(cache.value(for: "kv1") { 2 } == 2)
    }

    @Test func `a lookup that hangs gets the previous result of its key, and is not repeated`() {
        let cache = LookupCache<Int>(timeout: 1_000_000)
        let gate = BlockingQueue<Int>()
        defer { gate.close() }
        #expect(cache.value(for: "kv1") { 1 } == 1)
        #expect(cache.value(for: "kv1") { gate.takeAll()?.first ?? 0 } == 1)
        #expect(cache.value(for: "kv1") { 3 } == 1)
        #expect(cache.value(for: "kv2") { 4 } == 4)
    }
}
