// A trace span and its OTLP encoding. Only a few OTLP messages are needed, so they are encoded by hand; the field numbers are those of
// `Span`, `KeyValue` and `AnyValue`.

import GRPC
import Primitives
import Protobuf

enum TraceValue {
    case text(String)
    /// Arbitrary bytes, such as a key.
    case bytes(Bytes)
    case integer(Int64)
    case bool(Bool)
}

typealias TraceAttributes = [(name: String, value: TraceValue)]

struct TraceSpan {
    enum Kind: UInt64 { case internalOperation = 1, server = 2 }

    let trace: TraceID
    let id: UInt64
    /// The parent span's ID; 0 for none.
    let parent: UInt64
    var isParentRemote = false
    var name: String
    var kind = Kind.internalOperation
    /// Monotonic nanoseconds.
    var start: UInt64
    var end: UInt64 = 0
    var attributes: TraceAttributes = []
    /// The error message of a server-side failure.
    var failure: String?

    /// Encodes the span as an OTLP `Span`. `wallAhead`: wall-clock time minus monotonic time, in nanoseconds.
    func encoded(wallAhead: UInt64) -> Bytes {
        var bytes: Bytes = []
        var traceID: Bytes = []
        traceID.appendBigEndian(trace.high)
        traceID.appendBigEndian(trace.low)
        bytes.appendMessage(1, traceID)
        bytes.appendSpanID(2, id)
        if parent != 0 { bytes.appendSpanID(4, parent) }
        bytes.appendText(5, name)
        bytes.appendWire(6, kind.rawValue)
        bytes.appendFixed(7, start &+ wallAhead)
        bytes.appendFixed(8, max(start, end) &+ wallAhead)
        bytes.appendAttributes(9, attributes)
        if let failure {
            var status: Bytes = []
            status.appendText(2, failure)
            status.appendWire(3, 2 as UInt64)
            bytes.appendMessage(15, status)
        }
        // Span flags: sampled (0x1), "is remote" is known (0x100), and the parent is remote (0x200).
        bytes.appendVarint(16 << 3 | 5)
        bytes.appendLittleEndian(0x101 | (isParentRemote ? 0x200 : 0) as UInt32)
        return bytes
    }
}

extension Bytes {
    /// Longer keys are truncated.
    private static let valueBytesMax = 256

    mutating func appendAttributes(_ field: UInt32, _ attributes: TraceAttributes) {
        for attribute in attributes {
            var value: Bytes = []
            switch attribute.value {
            case .text(let text): value.appendText(1, text, isRequired: true)
            // The field has to be valid UTF-8.
            case .bytes(let bytes):
                value.appendText(1, String(decoding: bytes.prefix(Self.valueBytesMax), as: UTF8.self), isRequired: true)
            case .bool(let truth):
                value.appendVarint(2 << 3)
                value.append(truth ? 1 : 0)
            case .integer(let number):
                value.appendVarint(3 << 3)
                value.appendVarint(UInt64(bitPattern: number))
            }
            var pair: Bytes = []
            pair.appendText(1, attribute.name)
            pair.appendMessage(2, value)
            appendMessage(field, pair)
        }
    }

    /// Omits an empty string unless `isRequired`, as in a `oneof`, where the field's presence selects the type.
    mutating func appendText(_ field: UInt32, _ text: String, isRequired: Bool = false) {
        if !text.isEmpty || isRequired { appendMessage(field, Bytes(text.utf8)) }
    }

    mutating func appendMessage(_ field: UInt32, _ message: Bytes) {
        appendWireHeader(field, length: message.count)
        append(contentsOf: message)
    }

    fileprivate mutating func appendSpanID(_ field: UInt32, _ id: UInt64) {
        appendWireHeader(field, length: 8)
        appendBigEndian(id)
    }

    fileprivate mutating func appendFixed(_ field: UInt32, _ value: UInt64) {
        appendVarint(UInt64(field) << 3 | 1)
        appendLittleEndian(value)
    }

    fileprivate mutating func appendBigEndian(_ value: UInt64) {
        for shift in stride(from: 56, through: 0, by: -8) { append(UInt8(truncatingIfNeeded: value >> UInt64(shift))) }
    }

    fileprivate mutating func appendLittleEndian(_ value: some FixedWidthInteger) {
        for place in 0..<value.bitWidth / 8 { append(UInt8(truncatingIfNeeded: value >> (8 * place))) }
    }
}

extension GRPCStatus {
    /// The status code in OpenTelemetry's spelling, such as INVALID_ARGUMENT.
    var codeInTraces: String {
        if code == .cancelled { return "CANCELLED" }
        if code == .ok { return "OK" }
        var text = ""
        for letter in code.name {
            if letter.isUppercase, !text.isEmpty { text += "_" }
            text += letter.uppercased()
        }
        return text
    }

    /// Whether OpenTelemetry's conventions count this status as a server error rather than a client error.
    var isFaultOfServer: Bool {
        [.unknown, .deadlineExceeded, .unimplemented, .internal, .unavailable, .dataLoss].contains(code)
    }
}
