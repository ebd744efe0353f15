// A gRPC message on a stream consists of one byte of flags, four bytes of length, and the message itself. HTTP/2 may split it
// anywhere.

import Primitives

@usableFromInline
package enum GRPCFraming {
    @inlinable package static var headerSize: Int { 5 }

    /// Appends a message header. The caller must append the `length` bytes of the message next.
    @inlinable
    package static func appendHeader(length: Int, compressed: Bool = false, to buffer: inout [UInt8]) {
        invariant(length >= 0 && length <= UInt32.max, "message length \(length)")
        buffer.append(compressed ? 1 : 0)
        buffer.append(UInt8(truncatingIfNeeded: length >> 24))
        buffer.append(UInt8(truncatingIfNeeded: length >> 16))
        buffer.append(UInt8(truncatingIfNeeded: length >> 8))
        buffer.append(UInt8(truncatingIfNeeded: length))
    }

    /// For a message that is encoded in place: reserve the header, append the message, and then set the length.
    @inlinable
    package static func reserveHeader(in buffer: inout [UInt8]) -> Int {
        let start = buffer.count
        appendHeader(length: 0, to: &buffer)
        return start
    }

    @inlinable
    package static func setLength(headerAt start: Int, in buffer: inout [UInt8]) {
        setLength(buffer.count - start - headerSize, headerAt: start, in: &buffer)
    }

    /// Sets the length prefix of a message that is only partly in the buffer.
    @inlinable
    package static func setLength(_ length: Int, headerAt start: Int, in buffer: inout [UInt8]) {
        invariant(length >= 0 && length <= UInt32.max, "message length \(length)")
        buffer[start + 1] = UInt8(truncatingIfNeeded: length >> 24)
        buffer[start + 2] = UInt8(truncatingIfNeeded: length >> 16)
        buffer[start + 3] = UInt8(truncatingIfNeeded: length >> 8)
        buffer[start + 4] = UInt8(truncatingIfNeeded: length)
    }
}

/// Reassembles messages from chunks. A message contained in one chunk is passed on without a copy; only a split one is copied. After an
/// error the stream cannot be used any more.
///
///     try deframer.feed(chunk) { message, compressed in … }
package struct GRPCDeframer {
    /// Larger messages are rejected as soon as their header is read, before any memory is allocated for them.
    package let messageBytesMax: Int

    /// The bytes of an incomplete message, including its header.
    private var partial: [UInt8] = []

    package init(messageBytesMax: Int) { self.messageBytesMax = messageBytesMax }

    /// Whether the stream may end here.
    package var isBetweenMessages: Bool { partial.isEmpty }

    /// The number of bytes of the incomplete message.
    package var bufferedBytes: Int { partial.count }

    /// The error for a stream that ends in the middle of a message.
    package static let truncated = GRPCStatus(.internal, "unexpected EOF")

    /// Calls `message` for each message that the chunk completes, in order, with its compression flag.
    package mutating func feed(
        _ chunk: RawSpan, message: (_ bytes: RawSpan, _ compressed: Bool) throws(GRPCStatus) -> Void
    ) throws(GRPCStatus) {
        var position = 0
        if !partial.isEmpty {
            guard try complete(with: chunk, &position) else { return }
            let whole = partial
            partial.removeAll(keepingCapacity: true)
            let bytes = whole.rawSpan
            try message(bytes.extracting(GRPCFraming.headerSize..<whole.count), bytes[byte: 0] == 1)
        }
        while position < chunk.byteCount {
            let rest = chunk.extracting(position..<chunk.byteCount)
            guard rest.byteCount >= GRPCFraming.headerSize else { return partial.append(rest) }
            let length = try messageLength(rest)
            let end = GRPCFraming.headerSize + length
            guard rest.byteCount >= end else {
                // Memory is only reserved for bytes that have arrived, because the announced length may be wrong.
                return partial.append(rest)
            }
            try message(rest.extracting(GRPCFraming.headerSize..<end), rest[byte: 0] == 1)
            position += end
        }
    }

    /// Takes bytes from the chunk until the current message is complete.
    private mutating func complete(with chunk: RawSpan, _ position: inout Int) throws(GRPCStatus) -> Bool {
        func take(upTo count: Int) -> Bool {
            let missing = min(count - partial.count, chunk.byteCount - position)
            if missing > 0 {
                partial.append(chunk.extracting(position..<position + missing))
                position += missing
            }
            return partial.count >= count
        }
        guard take(upTo: GRPCFraming.headerSize) else { return false }
        return take(upTo: GRPCFraming.headerSize + (try messageLength(partial.rawSpan)))
    }

    private func messageLength(_ header: RawSpan) throws(GRPCStatus) -> Int {
        guard header[byte: 0] <= 1 else { throw EtcdError.unexpectedPayloadFormat(header[byte: 0]) }
        var length = 0
        for i in 1..<GRPCFraming.headerSize { length = length << 8 | Int(header[byte: i]) }
        guard length <= messageBytesMax else { throw EtcdError.messageTooLarge(length, limit: messageBytesMax) }
        return length
    }
}
