// Reads keys from a snapshot file without a server: all pairs in a range that existed when it was taken.

import Formats
import MVCC
import Primitives
import Protobuf

package enum SnapshotKeyValues {
    /// Reads the keys from `start` up to but not including `end`, in order; nil for no end. Other keys take up no memory.
    package static func read(_ file: DatabaseFile, from start: [UInt8], to end: [UInt8]?) throws(ArchiveError) -> [KeyValue] {
        var newest: [[UInt8]: [UInt8]] = [:]
        let image = try file.image()
        do throws(BoltDamage) {
            guard let bucket = try image.bucket("key") else { throw BoltDamage("not an etcd database: the key bucket is missing") }
            try image.forEach(bucket) { (key, value) throws(BoltDamage) in
                guard let (_, isTombstone) = RevisionKey.decode(key), let parts = StoredKeyValue(value) else {
                    throw BoltDamage("a record in the key bucket cannot be decoded")
                }
                let name = value.extracting(parts.key)
                if name.byteCount == 0 || name.compare(start.rawSpan) < 0 { return }
                if let end, name.compare(end.rawSpan) >= 0 { return }
                newest[[UInt8](name)] = isTombstone ? nil : [UInt8](value)
            }
        } catch { throw .database(path: file.path, error) }
        return newest.sorted { $0.key.rawSpan.compare($1.key.rawSpan) < 0 }.compactMap { pair in
            // Decoding cannot fail, because the scan above has already decoded this record.
            try? KeyValue(decoding: pair.value)
        }
    }
}
