// Queries the free space of a file system, because the error of a failed write does not always show that the disk is full.

package enum DiskSpace {
    /// The free bytes, excluding space reserved for root. Nil if the path cannot be read, or if its file system reports no size (ramfs,
    /// some FUSE drivers).
    package static func freeBytes(_ path: String) -> UInt64? { usage(path)?.free }

    /// The free and the total space in bytes.
    package static func usage(_ path: String) -> (free: UInt64, size: UInt64)? {
        guard let volume = bestEffort({ try FileSystem.volume(of: path) }), volume.sizeBytes > 0 else { return nil }
        return (volume.freeBytes, volume.sizeBytes)
    }
}
