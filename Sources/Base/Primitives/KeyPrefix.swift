// Converts a key prefix to a key range, because the etcd API only has ranges.

/// The smallest key that is greater than all keys with `prefix`; nil if there is none.
package func keyAfter(prefix: Bytes) -> Bytes? {
    var end = prefix
    while let last = end.popLast() {
        if last < 0xff { return end + [last + 1] }
    }
    return nil
}

/// The `range_end` that selects all keys with `prefix`. A single zero byte means that the range has no upper bound.
package func rangeEnd(ofPrefix prefix: Bytes) -> Bytes { keyAfter(prefix: prefix) ?? [0] }
