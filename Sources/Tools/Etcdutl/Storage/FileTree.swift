// Removes folders of ours, and copies files durably.

import CLinux
import EtcdToolSupport
import Glibc
import Linux
import Primitives
import WAL

enum FileTree {
    static func removeDirectory(_ path: String) throws(DiskError) {
        guard unsafe rmdir(path) == 0 || errno == ENOENT else { throw DiskError("rmdir", path, errno) }
    }

    /// Deletes a folder with everything in it. Links are deleted, not followed.
    static func remove(_ path: String) throws(DiskError) {
        var status = stat()
        guard unsafe lstat(path, &status) == 0 else { return }
        guard status.st_mode & S_IFMT == S_IFDIR else { return try Disk.remove(path) }
        for name in try Disk.names(in: path) { try remove(path + "/" + name) }
        try removeDirectory(path)
    }

    /// When this returns, the file's contents are on the disk.
    static func sync(_ path: String) throws(CtlFailure) {
        let descriptor = unsafe covey_open(path, O_RDONLY | O_CLOEXEC, 0)
        defer { if descriptor >= 0 { close(descriptor) } }
        guard descriptor >= 0, fsync(descriptor) == 0 else { throw CtlFailure(.error, StoredFile.shown(SystemError("fsync", path))) }
    }

    /// The copy gets its name only when it is complete and synced.
    static func copy(_ from: String, to: String) throws(CtlFailure) {
        do throws(SystemError) { try copyPieces(from, to) } catch { throw CtlFailure(.error, StoredFile.shown(error)) }
    }

    private static func copyPieces(_ from: String, _ to: String) throws(SystemError) {
        let source = try FileReader(from)
        var target = try NewFile(to, temporaryPath: to + ".tmp")
        while let piece = try source.next() { try target.append(piece) }
        try target.finish()
    }
}

/// Reads a file from front to back.
final class FileReader {
    private let descriptor: Int32
    private let path: String
    private let pieceBytes: Int

    init(_ path: String, pieceBytes: Int = 1 << 20) throws(SystemError) {
        self.path = path
        self.pieceBytes = pieceBytes
        descriptor = unsafe covey_open(path, O_RDONLY | O_CLOEXEC, 0)
        guard descriptor >= 0 else { throw SystemError("open", path) }
    }

    deinit { close(descriptor) }

    /// Returns nil at the end.
    func next() throws(SystemError) -> Bytes? {
        var failure: Int32 = 0
        let piece = unsafe Bytes(unsafeUninitializedCapacity: pieceBytes) { buffer, filled in
            while true {
                let got = unsafe read(descriptor, buffer.baseAddress, buffer.count)
                if got >= 0 {
                    filled = got
                    return
                }
                if errno != EINTR {
                    failure = errno
                    return
                }
            }
        }
        if failure != 0 { throw SystemError("read", path, code: failure) }
        return piece.isEmpty ? nil : piece
    }
}
