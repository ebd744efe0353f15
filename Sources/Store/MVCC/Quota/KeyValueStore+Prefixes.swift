// Scans over the keys with a prefix, for `PrefixQuotas`.

import Primitives

extension KeyValueStore {
    /// The total stored size of the current versions of all keys with a prefix.
    func bytesStored(below prefix: Bytes) -> Int {
        let index = index
        var sum = 0
        var scan = index.scan(from: prefix.rawSpan, to: prefix.rawSpan, isOpen: true)
        while true {
            let ref = index.nextAlive(&scan)
            if ref == 0 || !PrefixQuotas.isBelow(index.key(ref), prefix) { return sum }
            sum += bytesStored(index.entries.latest(ref))
            yieldPoint.step()
        }
    }

    /// Calls `body` for each key with a prefix, and its value. Meant for small sets of keys.
    func forEachPair(below prefix: Bytes, _ body: (_ key: RawSpan, _ value: RawSpan) -> Void) {
        let index = index
        var scan = index.scan(from: prefix.rawSpan, to: prefix.rawSpan, isOpen: true)
        while true {
            let ref = index.nextAlive(&scan)
            if ref == 0 || !PrefixQuotas.isBelow(index.key(ref), prefix) { return }
            withStored(index.entries.latest(ref).revision) { stored in
                guard let parts = StoredKeyValue(stored) else { unreachable("stored bytes are a KeyValue") }
                body(stored.extracting(parts.key), stored.extracting(parts.value))
            }
        }
    }
}
