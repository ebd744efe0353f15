// The free space of a file system, which the error of a failed write does not always reveal.

import Glibc

package enum DiskSpace {
    /// Nil when the path cannot be read or its file system reports no size, as ramfs and some FUSE drivers do.
    /// Space reserved for root does not count.
    package static func freeBytes(_ path: String) -> UInt64? { room(path)?.free }

    /// The free and the total space in bytes.
    package static func room(_ path: String) -> (free: UInt64, size: UInt64)? {
        var answer = statvfs()
        guard unsafe statvfs(path, &answer) == 0, answer.f_blocks > 0 else { return nil }
        return (UInt64(answer.f_bavail) * UInt64(answer.f_frsize), UInt64(answer.f_blocks) * UInt64(answer.f_frsize))
    }
}
