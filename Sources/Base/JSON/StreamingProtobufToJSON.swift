// Converts an encoded message to the gateway's JSON incrementally, from chunks that may be split at any byte. Only an incomplete scalar or
// bytes field is buffered; an incomplete nested message is converted as it arrives:
//
//     header, kvs, kv|s, kvs, co|unt    ->    {"header":{...},"kvs":[{...},{...|...},{...}|],"count":"3"}
//
// The output equals that of `JSONWriter.message` if the fields are in ascending order and none is packed, which holds for all large
// responses.

import Primitives
import Protobuf

package struct StreamingProtobufToJSON {
    private struct UnfinishedMessage {
        let descriptor: MessageDescriptor
        /// The offset at which the message ends, counted from the start of the input.
        let end: Int
        /// The repeated field whose JSON array is currently open.
        var list: UInt32?
    }

    private var writer = JSONWriter(escapesHTML: true)
    /// The stack of unfinished messages, outermost first.
    private var open: [UnfinishedMessage]
    private var kept: Bytes = []
    private var converted = 0

    package init(_ descriptor: MessageDescriptor) {
        open = [UnfinishedMessage(descriptor: descriptor, end: .max)]
        writer.beginObject()
    }

    /// Converts the next chunk of the message and returns the resulting JSON, which may be empty.
    package mutating func convert(_ chunk: RawSpan, isLast: Bool) throws(WireError) -> Bytes {
        var bytes: Bytes = []
        swap(&bytes, &kept)
        bytes.append(chunk)
        var at = 0
        while let count = try field(bytes.rawSpan.extracting(at..<bytes.count)) {
            at += count
            converted += count
            while open.last?.end == converted { close() }
        }
        bytes.removeFirst(at)
        kept = bytes
        if isLast {
            guard kept.isEmpty, open.count == 1 else { throw .truncated }
            close()
        }
        defer { writer.bytes = [] }
        return writer.bytes
    }

    /// Converts the first field, or enters it if it is an incomplete message. Returns the bytes consumed; nil if more are needed.
    private mutating func field(_ bytes: RawSpan) throws(WireError) -> Int? {
        var at = 0
        guard let tag = Self.varint(bytes, &at), let number = Self.varint(bytes, &at) else { return nil }
        let (fieldNumber, wireType) = (UInt32(truncatingIfNeeded: tag >> 3), UInt8(tag & 7))
        guard wireType == 0 || wireType == 2 && number < 1 << 48, let field = open.last?.descriptor.field(number: fieldNumber) else {
            throw .wrongWireType(field: fieldNumber, wireType: wireType)
        }
        let end = wireType == 2 ? at + Int(number) : at
        if end > bytes.byteCount {
            guard case .message(let descriptor) = field.kind else { return nil }
            begin(field)
            writer.beginObject()
            open.append(UnfinishedMessage(descriptor: descriptor(), end: converted + end))
            return at
        }
        let occurrence = wireType == 2 ? ProtobufFieldValue.payload(at..<end) : .number(number)
        if field.isRepeated || !writer.isOmitted(occurrence, field, .gateway) {
            begin(field)
            try writer.value(occurrence, field, bytes, .gateway, 0)
        }
        return end
    }

    private mutating func begin(_ field: FieldDescriptor) {
        let list = open[open.count - 1].list
        if list == field.number { return }
        if list != nil { writer.endArray() }
        writer.name(field.name)
        if field.isRepeated { writer.beginArray() }
        open[open.count - 1].list = field.isRepeated ? field.number : nil
    }

    private mutating func close() {
        if open.removeLast().list != nil { writer.endArray() }
        writer.endObject()
    }

    /// Returns nil if the varint is incomplete.
    private static func varint(_ bytes: RawSpan, _ at: inout Int) -> UInt64? {
        var reader = WireReader(bytes.extracting(at..<bytes.byteCount))
        guard let number = try? reader.bareNumber() else { return nil }
        at += reader.position
        return number
    }
}
