// Computes the SHA-256 of a file of any size, in chunks.

import Digest
import Glibc
import Linux
import Primitives

package enum FileDigest {
    package struct Summary: Sendable, Equatable {
        /// 64 hexadecimal digits.
        package var sha256: String
        package var size: UInt64
    }

    package static func of(_ path: String) throws(PKIError) -> Summary {
        let digest = SHA256Digest()
        var size: UInt64 = 0
        do throws(SystemError) {
            let file = try DiskFile(opening: path, O_RDONLY)
            while let chunk = try file.readChunk(bytesMax: 1 << 20) {
                digest.update(chunk)
                size += UInt64(chunk.count)
            }
        } catch { throw .file(error) }
        return Summary(sha256: Hexadecimal.encode(digest.finish()), size: size)
    }
}
