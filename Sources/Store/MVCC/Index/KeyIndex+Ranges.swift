// Ranges as requests name them: `end` is etcd's `range_end`, which is empty for a single key and one zero byte for no upper bound.

import Primitives

extension KeyIndex {
    @inline(__always)
    static func isOpenEnd(_ end: RawSpan) -> Bool { end.byteCount == 1 && end[byte: 0] == 0 }

    /// The current number of keys in a range, in logarithmic time.
    func countAlive(_ key: RawSpan, rangeEnd end: RawSpan) -> Int {
        if end.byteCount == 0 { return version(of: key, at: .max) == nil ? 0 : 1 }
        if Self.isOpenEnd(end) { return countAlive(from: key) }
        return key.compare(end) < 0 ? countAlive(from: key, to: end) : 0
    }
}
