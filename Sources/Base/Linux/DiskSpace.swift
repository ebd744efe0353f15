// Queries the free space of a file system, because the error of a failed write does not always show that the disk is full.

import Glibc

package enum DiskSpace {
    /// The free bytes, excluding space reserved for root. Nil if the path cannot be read, or if its file system reports no size (ramfs,
    /// some FUSE drivers).
    package static func freeBytes(_ path: String) -> UInt64? { usage(path)?.free }

    /// The free and the total space in bytes.
    package static func usage(_ path: String) -> (free: UInt64, size: UInt64)? {
        var response = statvfs()
        guard unsafe statvfs(path, &response) == 0, response.f_blocks > 0 else { return nil }
        return (UInt64(response.f_bavail) * UInt64(response.f_frsize), UInt64(response.f_blocks) * UInt64(response.f_frsize))
    }
}
