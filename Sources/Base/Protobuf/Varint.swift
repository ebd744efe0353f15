// Wire-format helpers for code that writes a message by hand, front to back. Such code assembles responses from messages that are already
// encoded, for example the KeyValues in the store.
//
//     output.appendWire(2, message: keyValueBytes)     // RangeResponse.kvs
//     output.appendWire(4, count)                      // RangeResponse.count

import Primitives

@usableFromInline
package enum Varint {
    /// The encoded size of the value: one byte for every seven bits.
    @inlinable @inline(__always)
    package static func size(_ value: UInt64) -> Int {
        (9 &* (64 &- (value | 1).leadingZeroBitCount) &+ 64) &>> 6
    }

    /// The encoded size of a varint field, including its tag; zero if the value is zero, because the field is then omitted.
    @inlinable
    package static func fieldSize(_ field: UInt32, _ value: UInt64) -> Int {
        value == 0 ? 0 : size(UInt64(field) &<< 3) &+ size(value)
    }

    /// The encoded size of a varint field that is written even if it is zero.
    @inlinable
    package static func requiredSize(_ field: UInt32, _ value: UInt64) -> Int { size(UInt64(field) &<< 3) &+ size(value) }

    /// Converts each integer type to the 64-bit value that is encoded as a varint.
    static func bits(_ value: UInt64) -> UInt64 { value }
    static func bits(_ value: Int64) -> UInt64 { UInt64(bitPattern: value) }
    static func bits(_ value: UInt32) -> UInt64 { UInt64(value) }
    static func bits(_ value: Int32) -> UInt64 { UInt64(bitPattern: Int64(value)) }
    static func bits(_ value: Bool) -> UInt64 { value ? 1 : 0 }
    static func bits(_ value: some WireEnum) -> UInt64 { bits(value.rawValue) }

    /// The encoded size of a bytes field; zero if it is empty, because the field is then omitted.
    static func bytesFieldSize(_ field: UInt32, _ bytes: RawSpan) -> Int {
        bytes.byteCount == 0 ? 0 : payloadFieldSize(field, bytes.byteCount)
    }

    /// The encoded size of a length-delimited field with `length` bytes of payload.
    @inlinable
    package static func payloadFieldSize(_ field: UInt32, _ length: Int) -> Int {
        size(UInt64(field) &<< 3) &+ size(UInt64(truncatingIfNeeded: length)) &+ length
    }
}

extension Array where Element == UInt8 {
    @inlinable
    package mutating func appendVarint(_ value: UInt64) {
        if value < 0x80 { append(UInt8(truncatingIfNeeded: value)) } else { appendLongVarint(value) }
    }

    /// Appends a varint of several bytes. Capacity is reserved once, not for each byte.
    @usableFromInline @inline(never)
    mutating func appendLongVarint(_ value: UInt64) {
        append(addingCapacity: Varint.size(value)) { output in
            var rest = value
            while rest >= 0x80 {
                output.append(UInt8(truncatingIfNeeded: rest) | 0x80)
                rest &>>= 7
            }
            output.append(UInt8(truncatingIfNeeded: rest))
        }
    }

    /// Appends a varint field, unless the value is zero.
    @inlinable
    package mutating func appendWire(_ field: UInt32, _ value: UInt64) {
        if value == 0 { return }
        appendVarint(UInt64(field) &<< 3)
        appendVarint(value)
    }

    @inlinable
    package mutating func appendWire(_ field: UInt32, _ value: Int64) { appendWire(field, UInt64(bitPattern: value)) }

    /// Appends a bytes field, unless it is empty.
    @inlinable
    package mutating func appendWire(_ field: UInt32, bytes: RawSpan) {
        if bytes.byteCount > 0 { appendWire(field, message: bytes) }
    }

    /// Appends an encoded message, even if it is empty.
    @inlinable
    package mutating func appendWire(_ field: UInt32, message: RawSpan) {
        appendWireHeader(field, length: message.byteCount)
        append(message)
    }

    /// Appends the tag and the length. The caller must append the payload next.
    @inlinable
    package mutating func appendWireHeader(_ field: UInt32, length: Int) {
        appendVarint(UInt64(field) &<< 3 | 2)
        appendVarint(UInt64(truncatingIfNeeded: length))
    }
}
