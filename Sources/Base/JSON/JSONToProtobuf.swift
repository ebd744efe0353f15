// Converts JSON to an encoded protobuf message, using only the message's descriptor. Field names may be snake_case or lowerCamelCase,
// unknown fields are ignored, and null means absent. Integers may be numbers or strings, and enums may be names or numbers. Otherwise it is
// as strict as etcd's JSON gateway, whose rules changed in 3.6.

import Primitives
import Protobuf

package enum JSONGatewayParsingRules: Sendable {
    /// The rules of etcd 3.5: the last of duplicate names wins, and of two oneof members the higher field number wins. Enum names must be
    /// known, and base64 must be standard and padded.
    case v3_5
    /// The rules since 3.6: a field must not appear twice, unknown enum names are ignored, base64 may use either alphabet, with or
    /// without padding, and a whole number may be written like 30.0.
    case v3_6
}

/// Remembers which fields of a message have occurred, with one bit for each.
private struct DuplicateFieldDetector {
    private var fields: UInt64 = 0
    private var oneofs: UInt64 = 0

    /// Records that the field occurred. Returns nil the first time; for a duplicate, returns the "expected ..." text of the error.
    mutating func duplicateError(_ index: Int, _ field: FieldDescriptor, _ value: JSONValue) -> String? {
        precondition(index < 64)
        if fields & 1 << index != 0 { return "one value" }
        fields |= 1 << index
        guard let oneof = field.oneof, value != .null else { return nil }
        if oneofs & 1 << oneof != 0 { return "one member of its oneof" }
        oneofs |= 1 << oneof
        return nil
    }
}

extension JSONValue {
    /// Encodes this JSON value as the protobuf message `descriptor`. Null becomes the empty message.
    package func encoded(as descriptor: MessageDescriptor, _ rules: JSONGatewayParsingRules = .v3_5) throws(JSONError) -> Bytes {
        try encoded(as: descriptor, path: descriptor.name, rules)
    }

    package func decoded<M: WireMessage>(_ type: M.Type = M.self) throws(JSONError) -> M {
        let bytes = try encoded(as: M.descriptor)
        do {
            return try M(decoding: bytes)
        } catch {
            unreachable("\(M.descriptor.name) cannot decode the bytes converted from JSON: \(error)")
        }
    }

    private func encoded(as descriptor: MessageDescriptor, path: String, _ rules: JSONGatewayParsingRules) throws(JSONError) -> Bytes {
        if case .null = self { return [] }
        guard case .object(let members) = self else { throw mismatch(path, "object") }
        var encodedFields: [Bytes] = Array(repeating: [], count: descriptor.fields.count)
        var once = rules == .v3_6 ? DuplicateFieldDetector() : nil
        for member in members {
            let index = descriptor.fields.firstIndex { $0.name == member.name || $0.jsonName == member.name }
            guard let index else { continue }
            let field = descriptor.fields[index]
            if let refusal = once?.duplicateError(index, field, member.value) {
                throw JSONError(.mismatch(path: "\(path).\(field.name)", expected: refusal, found: "another"), at: 0)
            }
            encodedFields[index] = try member.value.encoded(field: field, path: "\(path).\(field.name)", rules)
        }
        // The fields are in ascending order, so of two members of a oneof the one with the higher number wins.
        return encodedFields.reduce(into: []) { $0 += $1 }
    }

    /// Encodes this value as a field, including its tags. Empty if the value is missing or is the field's default.
    private func encoded(field: FieldDescriptor, path: String, _ rules: JSONGatewayParsingRules) throws(JSONError) -> Bytes {
        var bytes: Bytes = []
        if case .null = self { return bytes }
        guard field.isRepeated else {
            try append(field, path, rules, &bytes)
            return bytes
        }
        guard case .array(let values) = self else { throw mismatch(path, "array") }
        guard field.label == .packed else {
            for (i, value) in values.enumerated() { try value.append(field, "\(path)[\(i)]", rules, &bytes) }
            return bytes
        }
        var packed: Bytes = []
        for (i, value) in values.enumerated() {
            if let number = try value.number(field, "\(path)[\(i)]", rules) { packed.appendVarint(number) }
        }
        bytes.appendWire(field.number, bytes: packed.rawSpan)
        return bytes
    }

    private func append(
        _ field: FieldDescriptor, _ path: String, _ rules: JSONGatewayParsingRules, _ bytes: inout Bytes
    ) throws(JSONError) {
        let isDefaultLeftOut = field.label == .implicit
        switch field.kind {
        case .message(let descriptor):
            if case .null = self { throw mismatch(path, "object") }
            let message = try encoded(as: descriptor(), path: path, rules)
            bytes.appendWire(field.number, message: message.rawSpan)
        case .string:
            guard case .string(let text) = self else { throw mismatch(path, "string") }
            append(field, Array(text.utf8), isDefaultLeftOut, &bytes)
        case .bytes:
            append(field, try base64(path, rules), isDefaultLeftOut, &bytes)
        case .bool, .int32, .int64, .uint32, .uint64, .enumeration:
            guard let value = try number(field, path, rules), value != 0 || !isDefaultLeftOut else { return }
            bytes.appendVarint(UInt64(field.number) << 3)
            bytes.appendVarint(value)
        }
    }

    private func append(_ field: FieldDescriptor, _ payload: Bytes, _ isDefaultLeftOut: Bool, _ bytes: inout Bytes) {
        if payload.isEmpty, isDefaultLeftOut { return }
        bytes.appendWire(field.number, message: payload.rawSpan)
    }

    private func base64(_ path: String, _ rules: JSONGatewayParsingRules) throws(JSONError) -> Bytes {
        guard case .string(let text) = self else { throw mismatch(path, "base64 string") }
        var digits = Array(text.utf8)
        // As in MIME, line breaks are allowed within the text.
        if digits.contains(0x0a) || digits.contains(0x0d) { digits.removeAll { $0 == 0x0a || $0 == 0x0d } }
        guard let bytes = Base64.decode(digits.rawSpan, lenient: rules == .v3_6) else {
            throw mismatch(path, rules == .v3_6 ? "base64" : "standard base64 with padding")
        }
        return bytes
    }

    /// Converts this value to the varint of a numeric field; nil for an unknown enum name that the rules ignore.
    private func number(_ field: FieldDescriptor, _ path: String, _ rules: JSONGatewayParsingRules) throws(JSONError) -> UInt64? {
        switch field.kind {
        case .bool:
            guard case .bool(let value) = self else { throw mismatch(path, "bool") }
            return value ? 1 : 0
        case .int64: return UInt64(bitPattern: try integer(path, Int64.self, rules))
        case .uint64: return try integer(path, UInt64.self, rules)
        case .int32: return UInt64(bitPattern: Int64(try integer(path, Int32.self, rules)))
        case .uint32: return UInt64(try integer(path, UInt32.self, rules))
        case .enumeration(let values):
            if case .string(let name) = self {
                guard let number = values.number(of: name) else {
                    if rules == .v3_6 { return nil }
                    throw mismatch(path, "value of \(values.name)")
                }
                return UInt64(bitPattern: Int64(number))
            }
            return UInt64(bitPattern: Int64(try integer(path, Int32.self, rules)))
        case .string, .bytes, .message: unreachable("\(path) is not a numeric field")
        }
    }

    private func integer<I: FixedWidthInteger>(_ path: String, _: I.Type, _ rules: JSONGatewayParsingRules) throws(JSONError) -> I {
        let text: String
        switch self {
        case .number(let literal): text = literal
        case .string(let quoted): text = quoted
        case .null, .bool, .array, .object: throw mismatch(path, "\(I.self)")
        }
        let digits = isInteger(text) ? text : rules == .v3_6 ? plainDigits(text) : nil
        guard let digits, let value = I(digits) else { throw mismatch(path, "\(I.self)") }
        return value
    }

    /// Rewrites a whole number that has a fraction or an exponent, such as 30.0 or 1e3, without rounding it.
    private func plainDigits(_ text: String) -> String? {
        let parts = text.split(omittingEmptySubsequences: false) { $0 == "e" || $0 == "E" }
        let halves = parts[0].split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count <= 2, halves.count <= 2, isInteger(String(halves[0])), halves.last != "",
            let exponent = parts.count == 2 ? Int8(parts[1]) : 0
        else { return nil }
        let digits = halves.joined()
        let shift = Int(exponent) - halves.dropFirst().joined().count
        if shift >= 0 { return digits + String(repeating: "0", count: shift) }
        return digits.suffix(-shift).allSatisfy { $0 == "0" } ? String(digits.dropLast(-shift)) : nil
    }

    /// Whether the text is an integer in JSON's syntax, without a plus sign, leading zeros or a fraction.
    private func isInteger(_ text: String) -> Bool {
        var digits = Array(text.utf8)[...]
        if digits.first == 0x2d { digits.removeFirst() }
        guard let first = digits.first, digits.allSatisfy({ (0x30...0x39).contains($0) }) else { return false }
        return first != 0x30 || digits.count == 1
    }

    private func mismatch(_ path: String, _ expected: String) -> JSONError {
        let found =
            switch self {
            case .string(let text): "\"\(text.prefix(40))\""
            case .number(let text): String(text.prefix(40))
            case .null, .bool, .array, .object: typeName
            }
        return JSONError(.mismatch(path: path, expected: expected, found: found), at: 0)
    }
}
