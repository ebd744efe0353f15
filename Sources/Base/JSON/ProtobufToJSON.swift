// Converts an encoded message to JSON, using only the message's descriptor.

import Primitives
import Protobuf

/// The variants of JSON in which a message can be written.
package enum ProtobufJSONStyle: Sendable {
    /// The style of etcd's JSON gateway: names as in the proto files, quoted 64-bit integers, enums by name, and no default values.
    case gateway
    /// The style in which Go prints the generated structs, which `etcdctl -w json` shows. Numbers have no quotes, a oneof is an
    /// object under its Go name (null when it is not set), and zero and empty values are left out.
    case goStruct
}

extension JSONWriter {
    /// Writes the message as an object.
    package mutating func message(
        _ bytes: RawSpan, as descriptor: MessageDescriptor, style: ProtobufJSONStyle = .gateway
    ) throws(WireError) {
        try message(bytes, as: descriptor, style: style, depth: 0)
    }

    package mutating func message<M: WireMessage>(_ message: M, style: ProtobufJSONStyle = .gateway) {
        do {
            try self.message(message.encoded().rawSpan, as: M.descriptor, style: style)
        } catch {
            unreachable("\(M.descriptor.name) cannot decode its own encoding: \(error)")
        }
    }

    private mutating func message(
        _ bytes: RawSpan, as descriptor: MessageDescriptor, style: ProtobufJSONStyle, depth: Int
    ) throws(WireError) {
        guard depth < WireReader.depthMax else { throw .tooDeep }
        let found = try ProtobufFieldValues(bytes, descriptor)
        beginObject()
        var writtenOneofs: Set<Int> = []
        for (index, field) in descriptor.fields.enumerated() {
            guard style == .goStruct, let oneof = field.oneof else {
                try member(field, found.byField[index], bytes, style, depth)
                continue
            }
            guard writtenOneofs.insert(oneof).inserted else { continue }
            name(goName(descriptor.oneofs[oneof]))
            guard let (index, field) = found.member(of: oneof, in: descriptor) else {
                null()
                continue
            }
            beginObject()
            try member(field, found.byField[index], bytes, style, depth)
            endObject()
        }
        endObject()
    }

    /// Writes a field's name and value, unless the style omits the field.
    private mutating func member(
        _ field: FieldDescriptor, _ found: [ProtobufFieldValue], _ bytes: RawSpan, _ style: ProtobufJSONStyle, _ depth: Int
    ) throws(WireError) {
        guard let last = found.last else { return }
        if field.isRepeated {
            name(field.name)
            beginArray()
            for occurrence in found { try value(occurrence, field, bytes, style, depth) }
            endArray()
            return
        }
        if case .message = field.kind, found.count > 1 {
            // If a message field occurs several times, the occurrences are merged by concatenating their bytes.
            var whole: Bytes = []
            for case .payload(let range) in found { whole.append(bytes.extracting(range)) }
            name(field.name)
            return try value(.payload(0..<whole.count), field, whole.rawSpan, style, depth)
        }
        if isOmitted(last, field, style) { return }
        name(field.name)
        try value(last, field, bytes, style, depth)
    }

    func isOmitted(_ occurrence: ProtobufFieldValue, _ field: FieldDescriptor, _ style: ProtobufJSONStyle) -> Bool {
        if case .message = field.kind { return false }
        // The gateway style writes a field with explicit presence, such as a oneof member, even if it is zero.
        if style == .gateway, field.label == .explicit { return false }
        return switch occurrence {
        case .number(let value): value == 0
        case .payload(let range): range.isEmpty
        }
    }

    mutating func value(
        _ occurrence: ProtobufFieldValue, _ field: FieldDescriptor, _ bytes: RawSpan, _ style: ProtobufJSONStyle, _ depth: Int
    ) throws(WireError) {
        switch (field.kind, occurrence) {
        case (.bool, .number(let value)): bool(value != 0)
        case (.int32, .number(let value)): number(Int32(truncatingIfNeeded: value))
        case (.uint32, .number(let value)): number(UInt32(truncatingIfNeeded: value))
        case (.int64, .number(let value)):
            let signed = Int64(bitPattern: value)
            style == .gateway ? quotedNumber(signed) : number(signed)
        case (.uint64, .number(let value)): style == .gateway ? quotedNumber(value) : number(value)
        case (.enumeration(let values), .number(let value)):
            let value = Int32(truncatingIfNeeded: value)
            if style == .gateway, let name = values.name(of: value) { string(name) } else { number(value) }
        case (.string, .payload(let range)):
            string(bytes.extracting(range))
        case (.bytes, .payload(let range)): base64(Bytes(bytes.extracting(range)))
        case (.message(let descriptor), .payload(let range)):
            try message(bytes.extracting(range), as: descriptor(), style: style, depth: depth + 1)
        case (_, .number): throw .wrongWireType(field: field.number, wireType: 0)
        case (_, .payload): throw .wrongWireType(field: field.number, wireType: 2)
        }
    }

    /// Turns `target_union` into `TargetUnion`.
    private func goName(_ oneof: String) -> String {
        oneof.split(separator: "_").map { $0.prefix(1).uppercased() + $0.dropFirst() }.joined()
    }
}

enum ProtobufFieldValue {
    case number(UInt64)
    case payload(Range<Int>)
}

/// The values found in a message for each field, in order.
private struct ProtobufFieldValues {
    var byField: [[ProtobufFieldValue]]
    /// For each oneof, the field number that occurred last. In protobuf, the last occurrence wins.
    private var lastOfOneof: [UInt32]

    init(_ bytes: RawSpan, _ descriptor: MessageDescriptor) throws(WireError) {
        byField = Array(repeating: [], count: descriptor.fields.count)
        lastOfOneof = Array(repeating: 0, count: descriptor.oneofs.count)
        var reader = WireReader(bytes)
        while let number = try reader.nextField() {
            guard let index = descriptor.fields.firstIndex(where: { $0.number == number }) else {
                try reader.skip()
                continue
            }
            let field = descriptor.fields[index]
            if field.isNumeric, field.isRepeated, reader.isPayload {
                let range = try reader.payloadRange()
                var packed = WireReader(bytes.extracting(range))
                while let value = try packed.bareNumber() { byField[index].append(.number(value)) }
            } else if field.isNumeric {
                byField[index].append(.number(try reader.number()))
            } else {
                byField[index].append(.payload(try reader.payloadRange()))
            }
            guard let oneof = field.oneof else { continue }
            lastOfOneof[oneof] = number
            for (other, candidate) in descriptor.fields.enumerated()
            where candidate.oneof == oneof && candidate.number != number {
                byField[other] = []
            }
        }
    }

    func member(of oneof: Int, in descriptor: MessageDescriptor) -> (Int, FieldDescriptor)? {
        guard lastOfOneof[oneof] != 0 else { return nil }
        return descriptor.fields.enumerated().first { $0.element.number == lastOfOneof[oneof] }
            .map { ($0.offset, $0.element) }
    }
}

extension FieldDescriptor {
    fileprivate var isNumeric: Bool {
        switch kind {
        case .bool, .int32, .int64, .uint32, .uint64, .enumeration: true
        case .string, .bytes, .message: false
        }
    }
}
