// Key ranges, as requests and grants write them, converted to half-open intervals; and the union of many such intervals.
//
//     key "a"                     ["a", "a\0")      one key
//     key "a", range_end "c"      ["a", "c")
//     key "a", range_end "\0"     ["a", infinity)
//
// The grants of a user are merged once: ["a","c") and ["c","e") become ["a","e"). A request that spans two grants is therefore
// allowed, and a check is one binary search.

import Primitives

package struct KeyInterval: Equatable, Sendable {
    package var start: Bytes
    /// The first key after the interval; nil when the interval has no end.
    package var end: Bytes?

    /// Reads a range as in a request: an empty `rangeEnd` means a single key, and one zero byte means no end. An inverted range
    /// contains no key, but is treated like its first key.
    package init(key: RawSpan, rangeEnd: RawSpan) {
        start = Bytes(key)
        if rangeEnd.byteCount == 1 && rangeEnd[byte: 0] == 0 {
            end = nil
        } else if rangeEnd.byteCount == 0 || rangeEnd.compare(key) <= 0 {
            end = start + [0]
        } else {
            end = Bytes(rangeEnd)
        }
    }

    package init(key: Bytes, rangeEnd: Bytes = []) { self.init(key: key.rawSpan, rangeEnd: rangeEnd.rawSpan) }
}

/// A set of keys, stored as intervals.
package struct KeyIntervalSet: Sendable {
    /// Sorted by start, without overlaps, and with a gap between any two.
    private(set) var intervals: [KeyInterval] = []
    private let tree: GrantTree

    /// The order of `parts` and `ordersByEnd` matter only for inverted ranges; see `GrantTree`.
    init(_ parts: [KeyInterval], ordersByEnd: Bool = false) {
        tree = GrantTree(parts, ordersByEnd: ordersByEnd)
        let sorted = parts.sorted { precedes($0.start, $1.start) }
        for part in sorted {
            guard var last = intervals.popLast() else {
                intervals.append(part)
                continue
            }
            guard let end = last.end else {
                intervals.append(last)
                break
            }
            if part.start.rawSpan.compare(end.rawSpan) <= 0 {
                if let partEnd = part.end {
                    if partEnd.rawSpan.compare(end.rawSpan) > 0 { last.end = partEnd }
                } else {
                    last.end = nil
                }
                intervals.append(last)
            } else {
                intervals.append(last)
                intervals.append(part)
            }
        }
    }

    /// Whether the set contains the whole range of a request. Does not allocate memory.
    package func contains(key: RawSpan, rangeEnd: RawSpan) -> Bool {
        guard let interval = interval(around: key) else { return false }
        if rangeEnd.byteCount == 0 { return true }
        let isFromKey = rangeEnd.byteCount == 1 && rangeEnd[byte: 0] == 0
        if !isFromKey, rangeEnd.compare(key) <= 0 { return tree.permits(inverted: key, rangeEnd: rangeEnd) }
        guard let end = interval.end else { return true }
        return !isFromKey && rangeEnd.compare(end.rawSpan) <= 0
    }

    /// The interval that contains `key`.
    func interval(around key: RawSpan) -> KeyInterval? {
        let before = intervals.prefixCount { interval in
            let start = interval.start
            return start.rawSpan.compare(key) <= 0
        }
        guard before > 0 else { return nil }
        if let end = intervals[before - 1].end, key.compare(end.rawSpan) >= 0 { return nil }
        return intervals[before - 1]
    }
}
