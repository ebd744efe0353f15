// Reads a snapshot file, or the database file of an etcd member, in place. Pages are read on demand, so the file's size does not
// matter.

import Digest
import EtcdToolSupport
import Formats
import Glibc
import Linux
import Primitives

final class BoltFile {
    enum Digest: Equatable {
        /// The file's length shows that there is no digest, so it is a plain database or a truncated snapshot.
        case absent
        case good
        case bad(expected: Bytes, found: Bytes)
    }

    let path: String
    let fileBytes: Int
    private let descriptor: Int32

    /// Opens the file. `call` is the operation named in the error for a missing file ("open" or "stat"), to match each etcd tool's output.
    init(_ path: String, call: String = "open") throws(ToolError) {
        self.path = path
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDONLY) } catch {
            throw ToolError(.error, GoFileErrors.describe(SystemError(call, path, code: error.code)))
        }
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else {
            let error = SystemError("stat", path)
            close(descriptor)
            throw ToolError(.error, GoFileErrors.describe(error))
        }
        fileBytes = Int(status.st_size)
        guard status.st_mode & S_IFMT != S_IFDIR else {
            close(descriptor)
            throw ToolError(.error, "open \(path): is a directory")
        }
        if fileBytes == 0 {
            close(descriptor)
            throw ToolError(.error, "\(path) is empty: it holds no snapshot", advice: "Use another copy or backup.")
        }
    }

    deinit { unlockAndClose(descriptor) }

    var layout: (imageBytes: Int, hasDigest: Bool) { SnapshotFileLayout.layout(fileBytes: fileBytes) }

    /// Takes a shared `flock`, which keeps etcd from opening the database while this object exists. Returns false if etcd already has it
    /// open.
    func lock() -> Bool { flock(descriptor, LOCK_SH | LOCK_NB) == 0 }

    func image() throws(BoltDamage) -> BoltImage {
        let imageBytes = layout.imageBytes
        return try BoltImage(fileBytes: imageBytes) { [self] (offset: Int, count: Int) throws(BoltDamage) -> Bytes in
            try read(offset, max(0, min(count, imageBytes - offset)))
        }
    }

    /// Verifies the SHA-256 at the end of the file, which reads the whole file.
    func digest() throws(BoltDamage) -> Digest {
        let (imageBytes, hasDigest) = layout
        guard hasDigest else { return .absent }
        let hash = SHA256Digest()
        var offset = 0
        while offset < imageBytes {
            let chunk = try read(offset, min(1 << 20, imageBytes - offset))
            hash.update(chunk.rawSpan)
            offset += chunk.count
        }
        let expected = try read(imageBytes, SHA256Digest.digestBytes)
        let found = hash.finish()
        return expected == found ? .good : .bad(expected: expected, found: found)
    }

    private func read(_ offset: Int, _ count: Int) throws(BoltDamage) -> Bytes {
        var failure: Int32 = 0
        let bytes = unsafe Bytes(unsafeUninitializedCapacity: count) { buffer, filled in
            while filled < count {
                let got = unsafe pread(
                    descriptor, buffer.baseAddress.unsafelyUnwrapped + filled, count - filled, off_t(offset + filled))
                if got > 0 {
                    filled += got
                } else if got == 0 {
                    break
                } else if errno != EINTR {
                    failure = errno
                    break
                }
            }
        }
        if failure != 0 {
            throw BoltDamage("it cannot be read at byte \(offset): \(SystemError("read", path, code: failure).reason)")
        }
        return bytes
    }
}
