// Large sorted ranges share a memory budget.

import Primitives
import Testing

@testable import MVCC

@Suite struct SortMemoryBudgetTests {
    private static let keys = 13_000
    private let store: KeyValueStore

    init() throws {
        store = try KeyValueStore(InMemoryStore())
        store.beginWrite()
        for number in 0..<Self.keys {
            let key: Bytes = [1, UInt8(number >> 8), UInt8(number & 255)]
            store.put(key.rawSpan, key.rawSpan, lease: 0)
        }
        store.endWrite()
    }

    private func measured(limit: Int64 = 0) throws -> ResponseCursor {
        let (first, end): (Bytes, Bytes) = ([1], [2])
        var (options, bytes) = (RangeOptions(), Bytes())
        (options.target, options.order, options.limit) = (.mod, .descend, limit)
        let result = try store.range(first.rawSpan, end.rawSpan, options, weightMax: 0, into: &bytes)
        let rest = ResponseCursor(try #require(result.remainder).cursor)
        while try !rest.measure(store) {}
        return rest
    }

    @Test func `the oldest sort is unlimited, and the others share the budget and release it`() throws {
        store.sortBudget.pairsMax = Self.keys + 1_000
        var open = [try measured(), try measured()]
        #expect(throws: KeyValueError.sortBudgetExceeded) { try measured() }
        #expect(try measured(limit: 1_000).bytesLeft > 0)
        open.removeFirst()
        open.append(try measured())

        // A sort that has been measured is no longer refused.
        store.sortBudget.pairsMax = 0
        for rest in open {
            let size = rest.bytesLeft
            var bytes: Bytes = []
            while try !rest.next(store, weightMax: 1 << 20, into: &bytes) {}
            #expect(bytes.count == size)
        }
        open = []
        #expect(try measured().bytesLeft > Self.keys)
    }
}
