// Measures the minimum cost of a durable put: one write of about its size and one fdatasync.

import Glibc

final class RawDiskBaseline {
    enum Kind: CaseIterable {
        /// A file that grows with each write, so that its new length must be synced as well.
        case growing
        /// A preallocated file, so that only the data is synced.
        case preallocated
    }

    private let descriptor: Int32
    private let kind: Kind
    private var position = 0
    private static let bytes = 16 << 20

    /// The file is created only once: a measurement right after writing megabytes would measure the disk's write-back.
    init(_ path: String, _ kind: Kind) {
        self.kind = kind
        descriptor = unsafe open(path, O_RDWR | O_CREAT | O_TRUNC, 0o600)
        guard descriptor >= 0 else { fail("\(path): errno \(errno)") }
        guard kind == .preallocated else { return }
        let zeros = [UInt8](repeating: 0, count: 1 << 20)
        for start in stride(from: 0, to: RawDiskBaseline.bytes, by: zeros.count) {
            guard unsafe pwrite(descriptor, zeros, zeros.count, start) == zeros.count else { fail("\(path): errno \(errno)") }
        }
        fsync(descriptor)
        sleep(1)
    }

    deinit { close(descriptor) }

    func measure(seconds: Double, into latencies: inout Latencies) {
        let data = [UInt8](repeating: 0x61, count: 320)
        let end = monotonic() + UInt64(seconds * 1e9)
        var now = monotonic()
        while now < end {
            guard unsafe pwrite(descriptor, data, data.count, position) == data.count, fdatasync(descriptor) == 0 else {
                fail("write or fdatasync failed: errno \(errno)")
            }
            position += data.count
            if kind == .preallocated { position %= RawDiskBaseline.bytes - data.count }
            let after = monotonic()
            latencies.add(after - now)
            now = after
        }
    }
}
