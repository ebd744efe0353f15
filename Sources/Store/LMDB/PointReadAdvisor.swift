// Keeps the kernel from reading far more than one large value. A page fault reads the device's whole read-ahead window, often 128 KiB or
// more, which in a store larger than memory wastes the disk and evicts useful pages. Pages that were requested beforehand cause no such
// read. Repeated accesses to one region are left alone, because they gain from it.

import CLMDB
import Glibc

struct PointReadAdvisor {
    private static let regionBytes: UInt = 256 << 10
    private var recentRegions = [UInt](repeating: 0, count: 32)

    /// Call this before reading the first `bytesMax` bytes of a value. A small value is in its leaf page, which was already read.
    @inline(__always)
    mutating func willRead(_ value: MDB_val, bytesMax: Int = .max) {
        if unsafe value.mv_size >= 2048 { unsafe request(UInt(bitPattern: value.mv_data), count: min(value.mv_size, bytesMax)) }
    }

    private mutating func request(_ address: UInt, count: Int) {
        let region = address / Self.regionBytes
        let slot = Int(region) % recentRegions.count
        guard exchange(&recentRegions[slot], with: region) != region else { return }
        let offset = address % UInt(BatchedRecordLookup.systemPageBytes)
        _ = unsafe madvise(UnsafeMutableRawPointer(bitPattern: address - offset), Int(offset) + count, MADV_WILLNEED)
    }
}
