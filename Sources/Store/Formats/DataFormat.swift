/// The versions of Covey's data directory and store. Each includes the ones before it.
package enum DataFormat: Int, Comparable, Sendable {
    case plain = 1
    /// Each record of the store ends with a checksum.
    case checksums
    /// Large values may be compressed.
    case compression

    package static let newest = compression

    /// For a store that is behind its log.
    package static let adviceAfterEtcd =
        "If etcd has run on this directory without an export, it has the current data: move member/covey.json and member/store "
        + "elsewhere, and the directory is etcd's."

    package static func < (one: Self, other: Self) -> Bool { one.rawValue < other.rawValue }
}
