import Primitives
import Testing

@testable import StateMachine

@Suite struct SortedKeysTests {
    private func key(_ number: Int) -> Bytes { Bytes("\(10_000 + number)".utf8) }

    @Test func `the keys equal a sorted set, and the parts stay small`() {
        var random = SeededRandom(seed: 1)
        var (keys, model) = (SortedLeaseKeys(), Set<Int>())
        for removals in [1, 5, 10, 0] {
            for _ in 0..<4_000 {
                let number = Int.random(in: 0..<2_000, using: &random)
                if Int.random(in: 0..<10, using: &random) < removals {
                    keys.remove(key(number))
                    model.remove(number)
                } else {
                    keys.insert(key(number))
                    model.insert(number)
                }
            }
            #expect(keys.count == model.count && Array(keys.all) == model.sorted().map(key))
            #expect(keys.parts.allSatisfy { (1...SortedLeaseKeys.keysInPartMax).contains($0.count) })
        }
        for number in model { keys.remove(key(number)) }
        #expect(keys.isEmpty && keys.parts.isEmpty)
    }

    @Test func `one key outside of a user's grants is found, wherever it is`() {
        var keys = SortedLeaseKeys()
        for number in Array(100..<400) + [500] + Array(600..<900) { keys.insert(key(number)) }
        let grants = [
            KeyInterval(key: key(100), rangeEnd: key(400)), KeyInterval(key: key(450)), KeyInterval(key: key(500)),
            KeyInterval(key: key(600), rangeEnd: key(900)), KeyInterval(key: key(950), rangeEnd: [0]),
        ]
        let allowed = KeyIntervalSet(grants)
        #expect(keys.areAll(in: allowed) && !keys.areAll(in: KeyIntervalSet([])) && SortedLeaseKeys().areAll(in: KeyIntervalSet([])))
        for outsider in (0..<1_000).map(key) + (0..<1_000).map({ key($0) + Bytes([0]) }) {
            var more = keys
            more.insert(outsider)
            let isGranted = grants.contains { !precedes(outsider, $0.start) && $0.end.map { precedes(outsider, $0) } != false }
            #expect(more.areAll(in: allowed) == isGranted, "\(outsider)")
        }
    }
}
