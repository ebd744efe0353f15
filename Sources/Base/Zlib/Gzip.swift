// Decompresses gzip (RFC 1952) with zlib. The result depends only on the input, so pure modules may import this module.

import CZlib
import Primitives

package enum Gzip {
    package enum Failure: Error, Equatable {
        case damaged(String)
        /// The output would exceed the size limit.
        case tooLarge
    }

    private static let headerBytes = 10
    private static let chunkBytes = 16 << 10

    /// Decompresses one or more concatenated gzip members. The output is limited because deflate can expand its input 1,000 times.
    package static func decompress(_ input: RawSpan, bytesMax: Int) throws(Failure) -> Bytes {
        // zlib keeps a pointer to the stream, so the stream needs a stable address.
        let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
        defer { unsafe stream.deallocate() }
        unsafe stream.initialize(to: z_stream())
        guard unsafe covey_inflate_init_gzip(stream) == Z_OK else { unreachable("zlib cannot allocate a decompressor") }
        defer { unsafe inflateEnd(stream) }

        var output: Bytes = []
        var chunk = Bytes(repeating: 0, count: chunkBytes)
        var position = 0
        repeat {
            guard input.byteCount - position >= headerBytes else { throw .damaged("unexpected EOF") }
            unsafe inflateReset(stream)
            var status = Z_OK
            while status == Z_OK {
                let step = unsafe inflateChunk(stream, input.extracting(position..<input.byteCount), into: &chunk)
                guard step.produced <= bytesMax - output.count else { throw .tooLarge }
                output += chunk[..<step.produced]
                position += step.consumed
                status = step.status
            }
            guard status == Z_STREAM_END else { throw .damaged(unsafe reason(status, stream.pointee.msg)) }
        } while position < input.byteCount
        return output
    }

    /// Calls `inflate` once. The buffer pointers dangle afterwards, which is safe because every call sets them again.
    private static func inflateChunk(
        _ stream: UnsafeMutablePointer<z_stream>, _ input: RawSpan, into chunk: inout Bytes
    ) -> (status: Int32, consumed: Int, produced: Int) {
        let available = UInt32(clamping: input.byteCount)
        let status = unsafe input.withUnsafeBytes { source in
            unsafe chunk.withUnsafeMutableBufferPointer { target in
                unsafe stream.pointee.next_in = UnsafeMutablePointer(mutating: source.baseAddress?.assumingMemoryBound(to: UInt8.self))
                unsafe stream.pointee.avail_in = available
                unsafe stream.pointee.next_out = target.baseAddress
                unsafe stream.pointee.avail_out = UInt32(target.count)
                return unsafe inflate(stream, Z_NO_FLUSH)
            }
        }
        return unsafe (status, Int(available - stream.pointee.avail_in), chunk.count - Int(stream.pointee.avail_out))
    }

    /// Describes a zlib error. Header, checksum and end-of-input errors use the wording of Go's gzip package.
    private static func reason(_ status: Int32, _ message: UnsafeMutablePointer<CChar>?) -> String {
        // There is always space for output, so zlib can only have run out of input.
        if status == Z_BUF_ERROR { return "unexpected EOF" }
        guard let message = unsafe message else { return "zlib error \(status)" }
        switch unsafe String(cString: message) {
        case "incorrect header check", "unknown compression method", "unknown header flags set", "header crc mismatch":
            return "invalid header"
        case "incorrect data check": return "invalid checksum"
        case "incorrect length check": return "invalid length"
        case let other: return other
        }
    }
}
