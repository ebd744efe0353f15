// The differences in output between the etcdctl releases. Formatters consult this table instead of comparing versions.

import Compatibility

package struct ReleaseOutputConventions: Sendable, Equatable {
    package enum TableStyle: Sendable { case dashes, boxes }

    /// Whether the output has the fields added in 3.6: a status's storage version, quota and downgrade state, a hash's revision, and a
    /// snapshot's version and key count.
    package let showsStorage: Bool
    /// Whether the `fields` format applies `--hex` to IDs, and omits a zero revision.
    let hasHexFields: Bool
    /// Whether the output says "added as learner".
    let showsLearners: Bool
    /// Whether the output says "Finished defragmenting … took 3ms".
    package let showsDurations: Bool
    /// Whether `del` waits two seconds before deleting a range, unless `--range` is given.
    package let delaysRangeDelete: Bool
    /// The JSON key for client URLs in `member list --hex`, which 3.5 misspells.
    let hexClientURLs: String
    /// Whether `--hex` applies to all JSON responses about members, which then omit empty fields.
    let hasHexMembers: Bool
    /// Whether watch responses in JSON include the cancel reason.
    let showsCancelReason: Bool
    /// The text after the type of an alarm.
    let alarmEnd: String
    let tables: TableStyle

    package static func of(_ level: CompatibilityVersion) -> ReleaseOutputConventions {
        switch level {
        case .v3_5: v3_5
        case .v3_6: v3_6
        default: v3_7
        }
    }

    private static let v3_5 = ReleaseOutputConventions(
        showsStorage: false, hasHexFields: false, showsLearners: false, showsDurations: false, delaysRangeDelete: false,
        hexClientURLs: "clientURLS", hasHexMembers: false, showsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_6 = ReleaseOutputConventions(
        showsStorage: true, hasHexFields: true, showsLearners: true, showsDurations: true, delaysRangeDelete: true,
        hexClientURLs: "clientURLs", hasHexMembers: false, showsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_7 = ReleaseOutputConventions(
        showsStorage: true, hasHexFields: true, showsLearners: true, showsDurations: true, delaysRangeDelete: true,
        hexClientURLs: "clientURLs", hasHexMembers: true, showsCancelReason: true, alarmEnd: "", tables: .boxes)
}
