// Compresses and decompresses Zstandard: bytes in, bytes out, in constant memory. The format is that of the `zstd` command. Each
// frame carries a checksum of its content.

import CZstandard
import Primitives

package enum ZstandardError: Error, Equatable, Sendable, CustomStringConvertible {
    case damaged(reason: String)
    /// The last frame is incomplete.
    case truncated

    package var description: String {
        switch self {
        case .damaged(let reason): "the compressed data is damaged: \(reason)"
        case .truncated: "the compressed data is truncated"
        }
    }
}

@safe package final class ZstandardCompressor {
    private let context: OpaquePointer
    private var buffer: [UInt8]

    /// `level`: 1 is fastest, 3 is the default, and 19 compresses best. Higher levels are too slow for their gain, and are clamped to 19.
    package init(level: Int = 3) {
        guard let context = unsafe ZSTD_createCCtx() else { unreachable("there is no memory for compression") }
        unsafe self.context = context
        buffer = [UInt8](repeating: 0, count: ZSTD_CStreamOutSize())
        for (name, value) in [(ZSTD_c_compressionLevel, Int32(min(max(level, 1), 19))), (ZSTD_c_checksumFlag, 1)] {
            let result = unsafe ZSTD_CCtx_setParameter(context, name, value)
            invariant(ZSTD_isError(result) == 0, "zstd has the setting \(name.rawValue)")
        }
    }

    deinit { unsafe ZSTD_freeCCtx(context) }

    /// Compresses `bytes` and appends the available output. Some output may stay buffered until a later call.
    package func compress(_ bytes: RawSpan, into output: inout [UInt8]) { run(bytes, ZSTD_e_continue, &output) }

    /// Ends the frame. Later data begins another one, and decompression concatenates the frames.
    package func finish(into output: inout [UInt8]) {
        let nothing: [UInt8] = []
        run(nothing.rawSpan, ZSTD_e_end, &output)
    }

    private func run(_ bytes: RawSpan, _ directive: ZSTD_EndDirective, _ output: inout [UInt8]) {
        unsafe bytes.withUnsafeBytes { source in
            var input = unsafe ZSTD_inBuffer(src: source.baseAddress, size: source.count, pos: 0)
            while true {
                let (left, written) = unsafe buffer.withUnsafeMutableBytes { target in
                    var place = unsafe ZSTD_outBuffer(dst: target.baseAddress, size: target.count, pos: 0)
                    let left = unsafe ZSTD_compressStream2(context, &place, &input, directive)
                    return unsafe (left, place.pos)
                }
                invariant(ZSTD_isError(left) == 0, "compressing bytes in memory cannot fail")
                output += buffer[..<written]
                let isTaken = unsafe input.pos == input.size
                if directive == ZSTD_e_end ? left == 0 : isTaken { return }
            }
        }
    }
}

@safe package final class ZstandardDecompressor {
    private let context: OpaquePointer
    private var buffer: [UInt8]
    /// True before the first byte and after the end of a frame.
    private var isAtEnd = true

    /// Like the zstd command by default, refuses frames that need a window of more than 128 MiB.
    package init() {
        guard let context = unsafe ZSTD_createDCtx() else { unreachable("there is no memory for decompression") }
        unsafe self.context = context
        buffer = [UInt8](repeating: 0, count: ZSTD_DStreamOutSize())
    }

    deinit { unsafe ZSTD_freeDCtx(context) }

    /// Decompresses from `offset` and appends at most 128 KiB, because a few bytes can expand to gigabytes. Returns false once all of
    /// `bytes` has been processed.
    package func decompress(_ bytes: RawSpan, at offset: inout Int, into output: inout [UInt8]) throws(ZstandardError) -> Bool {
        let (left, written, position) = unsafe bytes.withUnsafeBytes { source in
            var input = unsafe ZSTD_inBuffer(src: source.baseAddress, size: source.count, pos: offset)
            return unsafe buffer.withUnsafeMutableBytes { target in
                var place = unsafe ZSTD_outBuffer(dst: target.baseAddress, size: target.count, pos: 0)
                let left = unsafe ZSTD_decompressStream(context, &place, &input)
                return unsafe (left, place.pos, input.pos)
            }
        }
        guard ZSTD_isError(left) == 0 else { throw .damaged(reason: unsafe String(cString: ZSTD_getErrorName(left))) }
        if position > offset || written > 0 { isAtEnd = left == 0 }
        offset = position
        output += buffer[..<written]
        // After a full chunk there may be more output, even if all input was consumed.
        return offset < bytes.byteCount || written == buffer.count
    }

    /// Throws if the last frame is incomplete.
    package func finish() throws(ZstandardError) { if !isAtEnd { throw .truncated } }
}
