// Sorts by value without holding all values, by keeping only a prefix of each. If two prefixes are equal, the stored values decide.

import Primitives

struct SortKeyPrefixes {
    private static let keptBytes = 32

    /// The first `keptBytes` bytes of each value, zero-padded and concatenated.
    private var bytes: [UInt8] = []

    mutating func reserveCapacity(for count: Int) { bytes.reserveCapacity(count * Self.keptBytes) }

    /// Stores the prefix of the value at `revision`, and returns its position for use with `order`.
    mutating func add(_ revision: Revision, _ store: KeyValueStore) -> Int {
        let number = bytes.count / Self.keptBytes
        store.records.withValue(revision) { bytes.append($0.extracting(first: Self.keptBytes)) }
        bytes += repeatElement(0, count: (number + 1) * Self.keptBytes - bytes.count)
        return number
    }

    /// Compares the value prefixes at two positions: negative if the first sorts first; nil if they are equal.
    func order(_ one: Int, _ other: Int) -> Int? {
        let (bytes, size) = (bytes, Self.keptBytes)
        let all = bytes.rawSpan
        let order = all.extracting(one * size..<(one + 1) * size).compare(all.extracting(other * size..<(other + 1) * size))
        return order == 0 ? nil : order
    }
}
