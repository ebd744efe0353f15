// The stored size of keys, for quotas and statistics. The index knows the size of all but the largest versions.

import Primitives

extension KeyValueStore {
    private func bytesStored(_ version: KeyVersion) -> Int {
        if version.storedBytes > 0 { return Int(version.storedBytes) }
        var count = 0
        withStored(version.revision) { count = $0.byteCount }
        return count
    }

    /// The stored size of a version that is being superseded; zero for a tombstone.
    @inline(__always)
    func bytesTaken(_ version: KeyVersion) -> Int { version.isTombstone ? 0 : bytesStored(version) }

    /// The stored size of a key at a revision; zero if the key did not exist.
    func bytesStored(_ key: RawSpan, at main: Int64) -> Int { index.version(of: key, at: main).map { bytesStored($0) } ?? 0 }

    /// The total stored size of the current versions of all keys with a prefix.
    func bytesStored(below prefix: Bytes) -> Int {
        let index = index
        var sum = 0
        var scan = index.scan(from: prefix.rawSpan, to: prefix.rawSpan, isOpen: true)
        while true {
            let ref = index.nextAlive(&scan)
            if ref == 0 || !PrefixQuotas.isBelow(index.key(ref), prefix) { return sum }
            sum += bytesStored(index.entries.latest(ref))
            breather.step()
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
