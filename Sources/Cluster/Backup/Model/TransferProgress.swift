// How far the copy of a store has come, for the operator.

package struct TransferProgress: Sendable, CustomStringConvertible {
    private let bytes: UInt64
    private let total: UInt64

    package init(_ bytes: some BinaryInteger, of total: some BinaryInteger) {
        (self.bytes, self.total) = (UInt64(clamping: bytes), UInt64(clamping: total))
    }

    /// Reads a member's /metrics; nil unless it is receiving a snapshot.
    package init?(ofSnapshotIn metrics: [UInt8]) {
        let lines = metrics.split(separator: 0x0a)
        func value(_ name: String) -> UInt64? {
            lines.first { $0.starts(with: "\(name) ".utf8) }
                .flatMap { Double(String(decoding: $0.dropFirst(name.utf8.count + 1), as: UTF8.self)) }.flatMap { UInt64(exactly: $0) }
        }
        guard let bytes = value("covey_snapshot_receive_bytes"), let total = value("covey_snapshot_receive_expected_bytes"), bytes < total
        else { return nil }
        self.init(bytes, of: total)
    }

    package var description: String { "\(bytes >> 20) of \(total >> 20) MiB" }
}
