// The keys attached to a lease, in byte order, which is how they are deleted and listed. Sorting also makes the permission check for each
// renewal and put independent of the number of keys.
//
//     parts   | a b d | e g | k l m n |        short lists, none empty; a change moves the keys of one of them
//
// A copy shares the parts, so a response can be read from it while the lease keeps changing.

import Primitives

package struct SortedLeaseKeys: Sendable {
    static var keysInPartMax: Int { 256 }

    package private(set) var parts: [[Bytes]] = []
    package private(set) var count = 0

    package init() {}

    package var isEmpty: Bool { count == 0 }
    package var all: some Sequence<Bytes> { parts.joined() }

    mutating func insert(_ key: Bytes) {
        guard !isEmpty else { return (parts, count) = ([[key]], 1) }
        let (part, slot) = place(of: key)
        guard slot == parts[part].count || parts[part][slot] != key else { return }
        parts[part].insert(key, at: slot)
        count += 1
        guard parts[part].count > Self.keysInPartMax else { return }
        let (whole, half) = (parts[part], Self.keysInPartMax / 2)
        parts.replaceSubrange(part...part, with: [Array(whole[..<half]), Array(whole[half...])])
    }

    mutating func remove(_ key: Bytes) {
        guard !isEmpty else { return }
        let (part, slot) = place(of: key)
        guard slot < parts[part].count, parts[part][slot] == key else { return }
        parts[part].remove(at: slot)
        count -= 1
        if parts[part].isEmpty { parts.remove(at: part) }
    }

    /// Whether `allowed` contains every key. Costs two searches per interval that has keys, regardless of their number.
    package func areAll(in allowed: KeyIntervalSet) -> Bool {
        var next = parts.first?.first
        while let key = next {
            guard let interval = allowed.interval(around: key.rawSpan) else { return false }
            guard let end = interval.end else { return true }
            let (part, slot) = place(of: end)
            next = slot < parts[part].count ? parts[part][slot] : nil
        }
        return true
    }

    /// The position of the first key that is not before `key`; past the last key if there is none.
    private func place(of key: Bytes) -> (part: Int, slot: Int) {
        let part = min(parts.prefixCount { precedes($0[$0.count - 1], key) }, parts.count - 1)
        return (part, parts[part].prefixCount { precedes($0, key) })
    }
}
