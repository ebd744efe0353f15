// Finds the keys that have a lease, from the records of the key table in their order.

import JSON
import MVCC
import Primitives

struct LeasedKeys {
    private(set) var keys: Set<Bytes> = []

    init() {}

    init(_ view: any StoreView) {
        view.ignoringValues {
            view.scan(.key, from: [], to: nil) { key, value in
                collect(key, value)
                return true
            }
        }
    }

    /// A record that is invalid is reported by whatever reads the store.
    mutating func collect(_ revision: RawSpan, _ record: RawSpan) {
        guard let isTombstone = RevisionKey.decode(revision)?.isTombstone, let pair = StoredKeyValue(record) else { return }
        if !isTombstone, pair.lease != 0 {
            keys.insert(Bytes(record.extracting(pair.key)))
        } else if !keys.isEmpty {
            keys.remove(Bytes(record.extracting(pair.key)))
        }
    }

    /// The number of keys below each prefix of at most two levels, such as `/service/shop/`.
    var countsByPrefix: JSONValue {
        var counts: [String: Int] = [:]
        for key in keys {
            let end = key.indices.dropFirst().filter { key[$0] == UInt8(ascii: "/") }.prefix(2).last
            counts[String(decoding: key.prefix(min(end.map { $0 + 1 } ?? key.count, 80)), as: UTF8.self), default: 0] += 1
        }
        return .object(counts.sorted { $0.key < $1.key }.map { .init($0.key, .number($0.value)) })
    }
}
