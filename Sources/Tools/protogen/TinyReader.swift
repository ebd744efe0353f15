// Just enough protobuf to read protoc's request and write the response. It cannot use the Protobuf module, because protogen generates that
// module's code.

import Primitives

struct GeneratorError: Error {
    var reason: String
    init(_ reason: String) { self.reason = reason }
}

enum RawFieldValue {
    case number(UInt64)
    case payload(ArraySlice<UInt8>)
}

/// All fields of a message in order.
func tinyFields(_ bytes: ArraySlice<UInt8>) throws(GeneratorError) -> [(number: Int, value: RawFieldValue)] {
    var rest = bytes
    var fields: [(number: Int, value: RawFieldValue)] = []
    while !rest.isEmpty {
        let tag = try tinyVarint(&rest)
        let number = Int(tag >> 3)
        switch tag & 7 {
        case 0: fields.append((number, .number(try tinyVarint(&rest))))
        case 1: rest = rest.dropFirst(8)
        case 2:
            let length = Int(try tinyVarint(&rest))
            guard length <= rest.count else { throw GeneratorError("a field is longer than its message") }
            fields.append((number, .payload(rest.prefix(length))))
            rest = rest.dropFirst(length)
        case 5: rest = rest.dropFirst(4)
        default: throw GeneratorError("wire type \(tag & 7)")
        }
    }
    return fields
}

func tinyVarint(_ rest: inout ArraySlice<UInt8>) throws(GeneratorError) -> UInt64 {
    var value: UInt64 = 0
    var shift: UInt64 = 0
    while let byte = rest.popFirst() {
        value |= UInt64(byte & 0x7f) << shift
        if byte < 0x80 { return value }
        shift += 7
    }
    throw GeneratorError("a number runs past the end")
}

extension RawFieldValue {
    var text: String {
        guard case .payload(let bytes) = self else { return "" }
        return String(decoding: bytes, as: UTF8.self)
    }
    var bytes: ArraySlice<UInt8> {
        guard case .payload(let bytes) = self else { return [] }
        return bytes
    }
    var int: Int {
        guard case .number(let number) = self else { return 0 }
        return Int(truncatingIfNeeded: number)
    }
}

/// Appends one length-delimited field.
func tinyAppend(_ number: UInt8, _ payload: [UInt8], to bytes: inout [UInt8]) {
    precondition(number < 16)
    bytes.append(number << 3 | 2)
    tinyAppend(varint: UInt64(payload.count), to: &bytes)
    bytes += payload
}

func tinyAppend(varint value: UInt64, to bytes: inout [UInt8]) {
    var rest = value
    while rest >= 0x80 {
        bytes.append(UInt8(truncatingIfNeeded: rest) | 0x80)
        rest >>= 7
    }
    bytes.append(UInt8(rest))
}
