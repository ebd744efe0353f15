// Reads a file of any size in chunks, from any offset.

import Glibc
import Linux
import Operations

package final class FileChunkReader: Sendable {
    package static let chunkBytes = 1 << 20
    private let path: String
    private let descriptor: Int32

    package init(_ path: String) throws(OperationError) {
        self.path = path
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDONLY) } catch {
            throw OperationError(.usage, text: "\(error)")
        }
    }

    deinit { close(descriptor) }

    /// When the file was last written, in seconds since 1970.
    package var modified: Int64 {
        var status = stat()
        return unsafe fstat(descriptor, &status) == 0 ? Int64(status.st_mtim.tv_sec) : 0
    }

    /// The chunk is shorter at the end of the file, and empty after it.
    package func read(at offset: UInt64) throws(OperationError) -> [UInt8] {
        var chunk = [UInt8](repeating: 0, count: Self.chunkBytes)
        var filled = 0
        while filled < chunk.count {
            let count = unsafe chunk.withUnsafeMutableBytes {
                unsafe pread(descriptor, $0.baseAddress.unsafelyUnwrapped + filled, $0.count - filled, off_t(offset) + filled)
            }
            if count < 0 && errno == EINTR { continue }
            guard count >= 0 else { throw OperationError(text: "\(SystemError("read", path))") }
            if count == 0 { break }
            filled += count
        }
        return Array(chunk.prefix(filled))
    }
}
