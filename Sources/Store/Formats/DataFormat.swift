/// The versions of Covey's data directory and store. Each includes the ones before it.
package enum DataFormat: Int, Comparable, Sendable {
    case plain = 1
    /// Each record of the store ends with a checksum.
    case checksums
    /// Large values may be compressed.
    case compression

    package static let newest = compression

    package static func < (one: Self, other: Self) -> Bool { one.rawValue < other.rawValue }
}
