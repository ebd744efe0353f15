// All keys with a prefix are a range of keys, which is the only way to ask for them.

/// The first key after all that begin with `prefix`; nil when there is none.
package func keyAfter(prefix: Bytes) -> Bytes? {
    var end = prefix
    while let last = end.popLast() {
        if last < 0xff { return end + [last + 1] }
    }
    return nil
}

/// The same as the end of a range in a request, where a zero byte means that there is no end.
package func rangeEnd(ofPrefix prefix: Bytes) -> Bytes { keyAfter(prefix: prefix) ?? [0] }
