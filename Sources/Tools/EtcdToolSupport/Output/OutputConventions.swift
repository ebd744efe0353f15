// The differences in output between the etcdctl releases. Formatters consult this table instead of comparing versions.

import Compatibility

package struct OutputConventions: Sendable, Equatable {
    package enum TableStyle: Sendable { case dashes, boxes }

    /// Whether the output shows the storage version, quota and downgrade of a status, the revision of a hash, and the version and
    /// number of keys of a snapshot.
    package let showsStorage: Bool
    /// Whether `--hex` also applies to ids in the format `fields`, which then leaves out a revision of zero.
    let hasHexFields: Bool
    /// Whether the output says "added as learner".
    let showsLearners: Bool
    /// Whether the output says "Finished defragmenting … took 3ms".
    package let showsDurations: Bool
    /// Whether deleting a range starts only after two seconds, unless `--range` confirms it.
    package let delaysRangeDelete: Bool
    /// The key for client URLs in member lists with hexadecimal ids.
    let hexClientURLs: String
    /// Whether `--hex` applies to all JSON responses about members, which then omit empty fields.
    let hasHexMembers: Bool
    /// Whether watch responses in JSON include the cancel reason.
    let showsCancelReason: Bool
    /// The text after the type of an alarm.
    let alarmEnd: String
    let tables: TableStyle

    package static func of(_ level: CompatibilityVersion) -> OutputConventions {
        switch level {
        case .v3_5: v3_5
        case .v3_6: v3_6
        default: v3_7
        }
    }

    private static let v3_5 = OutputConventions(
        showsStorage: false, hasHexFields: false, showsLearners: false, showsDurations: false, delaysRangeDelete: false,
        hexClientURLs: "clientURLS", hasHexMembers: false, showsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_6 = OutputConventions(
        showsStorage: true, hasHexFields: true, showsLearners: true, showsDurations: true, delaysRangeDelete: true,
        hexClientURLs: "clientURLs", hasHexMembers: false, showsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_7 = OutputConventions(
        showsStorage: true, hasHexFields: true, showsLearners: true, showsDurations: true, delaysRangeDelete: true,
        hexClientURLs: "clientURLs", hasHexMembers: true, showsCancelReason: true, alarmEnd: "", tables: .boxes)
}
