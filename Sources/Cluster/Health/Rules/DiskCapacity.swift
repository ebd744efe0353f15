// The size of a file system and its free space.

package struct DiskCapacity: Sendable, Equatable {
    package var freeBytes: UInt64
    package var sizeBytes: UInt64

    package init(freeBytes: UInt64, sizeBytes: UInt64) {
        self.freeBytes = freeBytes
        self.sizeBytes = sizeBytes
    }
}
