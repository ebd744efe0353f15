// What keys take: their versions as they are stored. The index knows that of all but the largest.

import Primitives

extension KeyValueStore {
    private func bytesStored(_ version: KeyVersion) -> Int {
        if version.storedBytes > 0 { return Int(version.storedBytes) }
        var count = 0
        withStored(version.revision) { count = $0.byteCount }
        return count
    }

    /// Of a version that is superseded in this moment.
    @inline(__always)
    func bytesTaken(_ version: KeyVersion) -> Int { version.isTombstone ? 0 : bytesStored(version) }

    /// Of one key as it was at a revision; zero when there was none.
    func bytesStored(_ key: RawSpan, at main: Int64) -> Int { index.version(of: key, at: main).map { bytesStored($0) } ?? 0 }

    /// Of all keys below a prefix, as they are now.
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

    /// Keys and values below a prefix; for a few.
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
