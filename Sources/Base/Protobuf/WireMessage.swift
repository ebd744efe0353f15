// The protocol of all generated protobuf messages. A message is a plain value: decoding copies its fields out of the input, and encoding
// writes into one buffer of the exact size.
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

    /// Appends the encoded message to `buffer`. A message of up to `WireWriter.scratchSize` bytes needs one pass. A larger one needs two:
    /// one to measure it and one to write it.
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

/// A protobuf enum. Values without a known name are preserved as numbers.
package protocol WireEnum: RawRepresentable, Sendable, Hashable where RawValue == Int32 {
    init(rawValue: Int32)
    static var descriptor: EnumDescriptor { get }
}
