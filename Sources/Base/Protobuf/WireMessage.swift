// The functions that every generated message has. A message is a plain value; decoding copies its fields out of the source, and
// encoding writes into one buffer of the right size.
//
//     let request = try PutRequest(decoding: body)
//     var response = PutResponse(header: header)
//     response.append(to: &output)

import Primitives

package protocol WireMessage: Sendable, Equatable {
    init()

    /// Reads all remaining fields into this value. If a field occurs more than once, the last scalar wins, messages are merged, and lists
    /// are concatenated.
    mutating func merge(from reader: inout WireReader) throws(WireError)

    /// Writes the fields in reverse order; see `WireWriter`.
    func encode(into writer: inout WireWriter)

    static var descriptor: MessageDescriptor { get }
}

extension WireMessage {
    package init(decoding bytes: RawSpan) throws(WireError) {
        self.init()
        try merge(decoding: bytes)
    }

    package init(decoding bytes: Bytes) throws(WireError) {
        try self.init(decoding: bytes.rawSpan)
    }

    package mutating func merge(decoding bytes: RawSpan) throws(WireError) {
        var reader = WireReader(bytes)
        try merge(from: &reader)
    }

    /// The exact number of bytes that `append` adds.
    package var encodedSize: Int {
        var counter = WireWriter.counting()
        encode(into: &counter)
        return counter.count
    }

    package func encoded() -> Bytes {
        var bytes: Bytes = []
        append(to: &bytes)
        return bytes
    }

    /// Encodes the message at the end of the buffer. A message up to `WireWriter.scratchSize` needs a single pass. A larger one is
    /// measured first, and then written to its place.
    package func append(to buffer: inout Bytes) {
        let size = unsafe withUnsafeTemporaryAllocation(of: UInt8.self, capacity: WireWriter.scratchSize) { scratch in
            var writer = unsafe WireWriter(trying: scratch)
            encode(into: &writer)
            guard writer.isComplete else { return writer.count }
            unsafe buffer.append(contentsOf: UnsafeBufferPointer(rebasing: scratch[writer.position...]))
            return 0
        }
        if size > 0 { append(to: &buffer, size: size) }
    }

    /// For callers that already know `encodedSize`, for example because they have written a length prefix.
    package func append(to buffer: inout Bytes, size: Int) {
        buffer.append(addingCapacity: size) { output in
            unsafe output.withUnsafeMutableBufferPointer { storage, count in
                var writer = unsafe WireWriter(
                    filling: UnsafeMutableBufferPointer(rebasing: storage[count..<count + size]))
                encode(into: &writer)
                invariant(writer.position == 0, "\(Self.self): \(writer.position) bytes fewer than counted")
                count += size
            }
        }
    }
}

/// An enumeration in a message: a number whose known values have names. Unknown numbers are kept.
package protocol WireEnum: RawRepresentable, Sendable, Hashable where RawValue == Int32 {
    init(rawValue: Int32)
    static var descriptor: EnumDescriptor { get }
}
