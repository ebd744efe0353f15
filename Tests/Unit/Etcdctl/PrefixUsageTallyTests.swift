// `du` adds up prefixes of any depth, and its memory does not grow with their number.

import Etcdctl
import Primitives
import Protobuf
import Testing

@Suite struct PrefixUsageTallyTests {
    private func pair(_ key: String, _ bytes: Int = 10, version: Int64 = 1, mod: Int64 = 100, lease: Int64 = 0) -> KeyValue {
        KeyValue(
            key: Array(key.utf8), createRevision: 1, modRevision: mod, version: version,
            value: Bytes(repeating: 1, count: bytes - key.utf8.count),
            lease: lease)
    }

    private func lines(_ pairs: [KeyValue], prefix: String = "", depth: Int = 2, compacted: Int64 = 50, most: Int = 100) -> [String] {
        var tally = PrefixUsageTally(
            prefix: Array(prefix.utf8), separator: UInt8(ascii: "/"), depth: depth, compacted: compacted, linesMax: most)
        for pair in pairs { tally.add(pair) }
        return tally.end().map { "\(String(decoding: $0.prefix, as: UTF8.self)) \($0.bytes) \($0.keys) \($0.oldRevisionsMax) \($0.leases)" }
    }

    private var pairs: [KeyValue] {
        [
            pair("/a/x/1", 20, version: 3, lease: 7), pair("/a/x/2", 20, lease: 7), pair("/a/y/1", 100, lease: 8),
            pair("/a/z", 10), pair("/b/x", 30, version: 90, mod: 60), pair("/b/x/deep/er", 50, version: 9, mod: 40), pair("plain", 10),
        ]
    }

    @Test func `every level is summed, largest first and total last`() {
        #expect(
            lines(pairs) == [
                "/a/ 150 4 2 2", "/a/y/ 100 1 0 1", "/b/ 80 2 10 0", "/b/x/ 50 1 0 0", "/a/x/ 40 2 2 1", " 240 7 12 2",
            ])
        #expect(lines(pairs, depth: 1) == ["/a/ 150 4 2 2", "/b/ 80 2 10 0", " 240 7 12 2"])
        #expect(lines(pairs, depth: 0) == [" 240 7 12 2"])
    }

    @Test(arguments: ["/a", "/a/"]) func `below a prefix, with its separator or without`(prefix: String) {
        let below = pairs.filter { $0.key.starts(with: prefix.utf8) }
        #expect(lines(below, prefix: prefix, depth: 1) == ["/a/y/ 100 1 0 1", "/a/x/ 40 2 2 1", "\(prefix) 150 4 2 2"])
    }

    @Test func `only the largest of many prefixes are kept`() {
        var tally = PrefixUsageTally(prefix: [], separator: UInt8(ascii: "/"), depth: 1, compacted: 0, linesMax: 2)
        for number in 10_000..<20_000 { tally.add(pair("\(number)/k", number == 12_345 ? 500 : number == 17_000 ? 400 : 10)) }
        let all = tally.end()
        #expect(all.map { String(decoding: $0.prefix, as: UTF8.self) } == ["12345/", "17000/", ""])
        #expect(all.last?.keys == 10_000 && tally.leftOut == 9_998)
    }
}
