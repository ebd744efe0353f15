// Compresses and decompresses single frames whose size the caller knows. They have no checksum. Each object is for one thread at a time.

import CZstandard
import Primitives

@safe package final class ZstandardFrameCompressor {
    private let context: OpaquePointer

    package init() {
        guard let context = unsafe ZSTD_createCCtx() else { unreachable("there is no memory for compression") }
        unsafe self.context = context
    }

    deinit { unsafe ZSTD_freeCCtx(context) }

    /// Appends `bytes` as one frame, at the fastest regular level.
    package func compress(_ bytes: RawSpan, into output: inout [UInt8]) {
        output.append(addingCapacity: ZSTD_compressBound(bytes.byteCount)) { added in
            unsafe added.withUnsafeMutableBufferPointer { target, count in
                let written = unsafe bytes.withUnsafeBytes { source in
                    unsafe ZSTD_compressCCtx(context, target.baseAddress, target.count, source.baseAddress, source.count, 1)
                }
                invariant(ZSTD_isError(written) == 0, "compressing bytes in memory cannot fail")
                count = written
            }
        }
    }
}

@safe package final class ZstandardFrameDecompressor {
    private let context: OpaquePointer

    package init() {
        guard let context = unsafe ZSTD_createDCtx() else { unreachable("there is no memory for decompression") }
        unsafe self.context = context
    }

    deinit { unsafe ZSTD_freeDCtx(context) }

    /// The size that the frame's header states; nil if it has none or is invalid.
    package static func contentSize(of frame: RawSpan) -> Int? {
        unsafe frame.withUnsafeBytes { Int(exactly: unsafe ZSTD_getFrameContentSize($0.baseAddress, $0.count)) }
    }

    /// Appends the content of `frame`. Returns false, and appends nothing, unless that is exactly `byteCount` bytes.
    package func decompress(_ frame: RawSpan, byteCount: Int, into output: inout [UInt8]) -> Bool {
        var isValid = false
        output.append(addingCapacity: byteCount) { added in
            unsafe added.withUnsafeMutableBufferPointer { target, count in
                let written = unsafe frame.withUnsafeBytes { source in
                    unsafe ZSTD_decompressDCtx(context, target.baseAddress, byteCount, source.baseAddress, source.count)
                }
                isValid = written == byteCount
                if isValid { count = written }
            }
        }
        return isValid
    }
}
