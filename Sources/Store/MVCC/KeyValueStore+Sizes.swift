// The stored size of keys, for quotas and statistics. The index knows the size of all but the largest versions.

import Primitives

extension KeyValueStore {
    func bytesStored(_ version: KeyVersion) -> Int {
        if version.storedBytes > 0 { return Int(version.storedBytes) }
        var count = 0
        withStored(version.revision) { count = $0.byteCount }
        return count
    }

    /// The stored size of a version that is being superseded; zero for a tombstone.
    @inline(__always)
    func supersededBytes(_ version: KeyVersion) -> Int { version.isTombstone ? 0 : bytesStored(version) }

    /// The stored size of a key at a revision; zero if the key did not exist.
    func bytesStored(_ key: RawSpan, at main: Int64) -> Int { index.version(of: key, at: main).map { bytesStored($0) } ?? 0 }
}
