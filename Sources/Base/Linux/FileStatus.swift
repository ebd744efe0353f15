// The metadata of a file, from stat(2).

import Glibc

package struct FileStatus: Sendable {
    /// The file type and the permission bits.
    package let mode: UInt32
    package let user: UInt32
    package let group: UInt32
    package let size: Int
    /// The disk space that the file occupies.
    package let allocatedBytes: Int
    /// Seconds since 1970.
    package let modified: Int64
    /// Differs whenever the file was written or replaced, or its mode or owner has changed.
    package let stamp: [Int64]

    package var device: Int64 { stamp[0] }
    package var isDirectory: Bool { mode & S_IFMT == S_IFDIR }
    package var isRegularFile: Bool { mode & S_IFMT == S_IFREG }

    package init(_ status: stat) {
        (mode, user, group) = (status.st_mode, status.st_uid, status.st_gid)
        size = Int(status.st_size)
        allocatedBytes = Int(status.st_blocks) * 512
        modified = Int64(status.st_mtim.tv_sec)
        stamp = [
            Int64(truncatingIfNeeded: status.st_dev), Int64(truncatingIfNeeded: status.st_ino), Int64(size), Int64(mode), modified,
            Int64(status.st_mtim.tv_nsec), Int64(status.st_ctim.tv_sec), Int64(status.st_ctim.tv_nsec),
        ]
    }
}
