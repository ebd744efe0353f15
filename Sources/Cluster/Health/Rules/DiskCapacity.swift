// The size of a file system and its free space.

package struct DiskCapacity: Sendable, Equatable {
    /// Less free space than this is worth a warning.
    package static let freeBytesWarning: UInt64 = 4 << 30

    package var freeBytes: UInt64
    package var sizeBytes: UInt64

    package init(freeBytes: UInt64, sizeBytes: UInt64) {
        self.freeBytes = freeBytes
        self.sizeBytes = sizeBytes
    }

    /// A backup, a defragmentation and a received snapshot each copy the store. A small disk has less to spare.
    func isLow(storeBytes: Int64) -> Bool {
        freeBytes < min(sizeBytes / 10, max(Self.freeBytesWarning, 2 * UInt64(clamping: storeBytes)))
    }
}
