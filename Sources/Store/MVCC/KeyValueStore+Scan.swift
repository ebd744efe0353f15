// Counts and iterates over the keys of a range in the index. Ranges, compares, deletions and hashes all build on this.

import Primitives

extension KeyValueStore {
    /// Counts the keys in a range at revision `main` (.max for the current state). The current count takes logarithmic time; a past one
    /// needs a scan.
    func count(_ key: RawSpan, _ end: RawSpan, at main: Int64) -> Int {
        if end.byteCount == 0 { return index.version(of: key, at: main) == nil ? 0 : 1 }
        let isOpen = KeyValueStore.isOpenEnd(end)
        if main == .max {
            if !isOpen && key.compare(end) >= 0 { return 0 }
            return isOpen ? index.countAlive(from: key) : index.countAlive(from: key, to: end)
        }
        var scan = index.scan(from: key, to: end, isOpen: isOpen)
        var total = 0
        while next(&scan, at: main) != nil { total += 1 }
        return total
    }

    /// The current number of keys in a range. `end` is interpreted like etcd's `range_end`.
    package func count(from key: RawSpan, to end: RawSpan) -> Int { count(key, end, at: .max) }

    /// Returns the next key that exists at a revision, with its version at that time.
    @inline(__always)
    func next(_ scan: inout KeyIndex.Scan, at main: Int64) -> (ref: KeyIndex.Ref, version: KeyVersion)? {
        if main == .max {
            let ref = index.nextAlive(&scan)
            return ref == 0 ? nil : (ref, index.entries.latest(ref))
        }
        while true {
            let ref = index.next(&scan)
            if ref == 0 { return nil }
            if let version = index.entries.version(ref, at: main), !version.isTombstone { return (ref, version) }
        }
    }
}
