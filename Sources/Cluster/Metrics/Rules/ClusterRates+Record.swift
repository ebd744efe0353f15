// Encodes one point of the status page's plots in 32 bytes: the time, six numbers, and a checksum that detects torn or invalid data. The
// time also determines the record's offset in `PlotHistoryFile`.

import JSON
import Primitives

extension ClusterRates {
    package static let recordBytes = 32

    package var record: [UInt8] {
        var words = [UInt32(truncatingIfNeeded: time)]
        words += [writes, reads, writeTime, syncTime, storeBytes, leaderChanges].map(\.bitPattern)
        var bytes = words.flatMap { word in (0..<4).map { UInt8(truncatingIfNeeded: word >> (8 * $0)) } }
        let checksum = CRC32C.of(bytes)
        bytes += (0..<4).map { UInt8(truncatingIfNeeded: checksum >> (8 * $0)) }
        return bytes
    }

    /// Nil when the bytes are not a record.
    package init?(record bytes: some Collection<UInt8>) {
        guard bytes.count == Self.recordBytes else { return nil }
        let bytes = Array(bytes)
        let words = (0..<8).map { word in (0..<4).reduce(UInt32(0)) { $0 | UInt32(bytes[word * 4 + $1]) << (8 * $1) } }
        guard words[0] > 0, words[7] == CRC32C.of(Array(bytes[..<28])) else { return nil }
        let numbers = words[1...6].map { Float(bitPattern: $0) }
        guard numbers.allSatisfy(\.isFinite) else { return nil }
        time = Int64(words[0])
        (writes, reads, writeTime) = (numbers[0], numbers[1], numbers[2])
        (syncTime, storeBytes, leaderChanges) = (numbers[3], numbers[4], numbers[5])
    }
}
