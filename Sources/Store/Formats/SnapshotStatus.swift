// What `snapshot status` reports about a snapshot file, and the digest at the file's end.
//
//   snapshot file = bbolt image, a multiple of 512 bytes | SHA-256 of the image (32 bytes)

import Digest
import Primitives

package enum SnapshotFileLayout {
    /// Whether a file of this length ends with a digest, and the length of the database in it.
    package static func layout(fileBytes: Int) -> (imageBytes: Int, hasDigest: Bool) {
        fileBytes % 512 == SHA256Digest.digestBytes ? (fileBytes - SHA256Digest.digestBytes, true) : (fileBytes, false)
    }
}

package struct SnapshotStatus: Equatable, Sendable {
    /// The CRC-32C of the names, keys and values of all buckets.
    package var hash: UInt32
    /// The newest revision in the bucket `key`; 0 when it is empty.
    package var revision: Int64
    /// The number of records in all buckets, which 3.4 and 3.5 report.
    package var totalKeys: Int
    package var totalBytes: Int
    /// The storage version of 3.6 and later; empty in older files.
    package var version: String

    /// Validates the whole database and computes its status. `seeing` is called with each record of the `key` bucket.
    package init(
        _ image: BoltImage, seeing: (_ revision: RawSpan, _ pair: RawSpan) throws(BoltDamage) -> Void = { _, _ in }
    ) throws(BoltDamage) {
        try image.check()
        var crc = CRC32C()
        var keys = 0
        var revision: Int64 = 0
        var version = ""
        for (name, bucket) in try image.buckets() {
            crc.update(name)
            let isKey = name == Bytes("key".utf8)
            let isMeta = name == Bytes("meta".utf8)
            try image.forEach(bucket) { (key, value) throws(BoltDamage) in
                crc.update(key)
                crc.update(value)
                keys += 1
                if isKey {
                    guard key.byteCount >= 17 else {
                        throw BoltDamage("the key bucket holds a key of \(key.byteCount) bytes, which is not a revision")
                    }
                    revision = Int64(bitPattern: key.littleEndian64(at: 0).byteSwapped)
                    try seeing(key, value)
                }
                if isMeta, Bytes(key) == Bytes("storageVersion".utf8) {
                    version = String(decoding: Bytes(value), as: UTF8.self)
                }
            }
        }
        hash = crc.value
        self.revision = revision
        totalKeys = keys
        totalBytes = Int(image.meta.highWater) * image.meta.pageBytes
        self.version = version
    }
}
