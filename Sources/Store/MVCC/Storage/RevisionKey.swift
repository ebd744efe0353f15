// The key of a stored revision: main (8 bytes, big endian), '_', sub (8 bytes, big endian), and 't' at the end of a
// tombstone. Byte order is revision order. (docs/spec/storage.md#record-keys)

import Primitives

@usableFromInline
package enum RevisionKey {
    @inlinable package static var putCount: Int { 17 }
    package static let tombstoneCount = 18
    /// The largest main and sub revisions. The key index uses the top two bits of `main` for flags, and stores `sub` in 32 bits.
    package static let mainMax: Int64 = (1 << 62) - 1
    private static let subMax = Int64(UInt32.max)

    package static func encode(_ revision: Revision, isTombstone: Bool = false) -> [UInt8] {
        var bytes: [UInt8] = []
        bytes.reserveCapacity(tombstoneCount)
        append(revision, isTombstone: isTombstone, to: &bytes)
        return bytes
    }

    package static func append(_ revision: Revision, isTombstone: Bool, to bytes: inout [UInt8]) {
        bytes.append(addingCapacity: tombstoneCount) { output in
            output.append(bigEndian: UInt64(bitPattern: revision.main))
            output.append(0x5f)
            output.append(bigEndian: UInt64(bitPattern: revision.sub))
            if isTombstone { output.append(0x74) }
        }
    }

    /// Writes the 17-byte key of a put into `bytes` at `start`. Overwriting is four times as fast as appending.
    @inline(__always)
    static func write(_ revision: Revision, over bytes: inout [UInt8], at start: Int = 0) {
        invariant(start >= 0 && start <= bytes.count - putCount, "a key of \(putCount) bytes fits into the buffer")
        unsafe bytes.withUnsafeMutableBytes { place in
            unsafe place.storeBytes(of: UInt64(bitPattern: revision.main).bigEndian, toByteOffset: start, as: UInt64.self)
            unsafe place[start &+ 8] = 0x5f
            unsafe place.storeBytes(of: UInt64(bitPattern: revision.sub).bigEndian, toByteOffset: start &+ 9, as: UInt64.self)
        }
    }

    /// Nil when the bytes are not a revision key.
    package static func decode(_ bytes: RawSpan) -> (revision: Revision, isTombstone: Bool)? {
        guard bytes.byteCount == putCount || bytes.byteCount == tombstoneCount, bytes[byte: 8] == 0x5f else {
            return nil
        }
        let isTombstone = bytes.byteCount == tombstoneCount
        if isTombstone && bytes[byte: 17] != 0x74 { return nil }
        let main = unsafe Int64(bigEndian: bytes.unsafeLoadUnaligned(fromByteOffset: 0, as: Int64.self))
        let sub = unsafe Int64(bigEndian: bytes.unsafeLoadUnaligned(fromByteOffset: 9, as: Int64.self))
        guard main >= 0, main <= mainMax, sub >= 0, sub <= subMax else { return nil }
        return (Revision(main: main, sub: sub), isTombstone)
    }
}
