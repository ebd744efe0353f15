// The checksum that follows the value of each record. It covers table, key and value, so a misplaced record does not match either. The
// store's thread computes it when writing the record, and every read from the map verifies it.
//
//     stored value = { value, sum u32 LE }
//
// Each step multiplies two 8-byte words and folds the 128-bit product. Four chains run in parallel, so hashing a long value takes about as
// long as copying it (adr/0019). The chance of a collision is one in four billion.

import MVCC
import Primitives

enum RecordChecksum {
    static let byteCount = 4

    /// Arbitrary odd constants: the leading fractional bits of the square roots of 2, 3, 5 and 7.
    private static let a: UInt64 = 0x6a09_e667_f3bc_c909
    private static let b: UInt64 = 0xbb67_ae85_84ca_a73b
    private static let c: UInt64 = 0x3c6e_f372_fe94_f82b
    private static let d: UInt64 = 0xa54f_f53a_5f1d_36f1

    static func of(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan) -> UInt32 {
        let sum = add(value, to: add(key, to: UInt64(table.rawValue) &+ a))
        return UInt32(truncatingIfNeeded: sum ^ sum >> 32)
    }

    /// The value of a record without its checksum; nil if the checksum does not match.
    @inline(__always)
    @_lifetime(copy stored)
    static func verified(_ table: StoreTable, _ key: RawSpan, _ stored: RawSpan) -> RawSpan? {
        let count = stored.byteCount - byteCount
        guard count >= 0 else { return nil }
        let value = stored.extracting(first: count)
        let sum = unsafe stored.unsafeLoadUnaligned(fromByteOffset: count, as: UInt32.self).littleEndian
        return sum == of(table, key, value) ? value : nil
    }

    @inline(__always)
    private static func add(_ bytes: RawSpan, to start: UInt64) -> UInt64 {
        unsafe bytes.withUnsafeBytes { buffer in
            guard let bytes = buffer.baseAddress else { return folded(start, d) }
            return unsafe add(bytes, buffer.count, to: start)
        }
    }

    /// Uses raw pointers because a span's bounds checks cost more than the checksum. Every offset is checked against `count` here.
    @unsafe @inline(__always)
    private static func add(_ bytes: UnsafeRawPointer, _ count: Int, to start: UInt64) -> UInt64 {
        func word(_ offset: Int) -> UInt64 { unsafe bytes.loadUnaligned(fromByteOffset: offset, as: UInt64.self).littleEndian }
        var sum = start ^ UInt64(truncatingIfNeeded: count) &* d
        var i = 0
        if count >= 64 {
            var (p, q, r, s) = (sum, sum ^ a, sum ^ b, sum ^ c)
            repeat {
                p = folded(word(i) ^ a, word(i &+ 8) ^ p)
                q = folded(word(i &+ 16) ^ b, word(i &+ 24) ^ q)
                r = folded(word(i &+ 32) ^ c, word(i &+ 40) ^ r)
                s = folded(word(i &+ 48) ^ d, word(i &+ 56) ^ s)
                i &+= 64
            } while i &+ 64 <= count
            sum = folded(p ^ b, q ^ c) ^ folded(r ^ d, s ^ a)
        }
        while i &+ 16 < count {
            sum = folded(word(i) ^ a, word(i &+ 8) ^ sum)
            i &+= 16
        }
        // The last 16 bytes, which may overlap bytes already hashed, or all bytes of a shorter input.
        if count >= 16 { return folded(word(count &- 16) ^ b, word(count &- 8) ^ sum ^ c) }
        if count >= 8 { return folded(word(0) ^ b, word(count &- 8) ^ sum ^ c) }
        var last: UInt64 = 0
        for offset in 0..<count { last = last << 8 | UInt64(unsafe bytes.load(fromByteOffset: offset, as: UInt8.self)) }
        return folded(last ^ b, sum ^ c)
    }

    @inline(__always)
    private static func folded(_ x: UInt64, _ y: UInt64) -> UInt64 {
        let product = x.multipliedFullWidth(by: y)
        return product.high ^ product.low
    }
}
