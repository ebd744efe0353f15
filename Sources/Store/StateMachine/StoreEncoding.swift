// How the state machine encodes numbers and orders names in the store.

import Primitives

/// Eight bytes, most significant first, as the store encodes numbers.
package func bigEndian(_ number: UInt64) -> Bytes {
    [56, 48, 40, 32, 24, 16, 8, 0].map { UInt8(truncatingIfNeeded: number >> UInt64($0)) }
}

/// The number in eight bytes; nil for another length.
package func bigEndianNumber(_ bytes: RawSpan) -> UInt64? {
    guard bytes.byteCount == 8 else { return nil }
    var number: UInt64 = 0
    for i in 0..<8 { number = number << 8 | UInt64(bytes[byte: i]) }
    return number
}

/// Byte order, for sorting keys and names.
func precedes(_ a: Bytes, _ b: Bytes) -> Bool { a.rawSpan.compare(b.rawSpan) < 0 }
