// The differences in output between the etcdctl releases. Formatters consult this table instead of comparing versions.

import Compatibility

package struct AnswerForm: Sendable, Equatable {
    package enum Tables: Sendable { case dashes, boxes }

    /// Whether the output shows the storage version, quota and downgrade of a status, the revision of a hash, and the version and
    /// number of keys of a snapshot.
    package let tellsStorage: Bool
    /// Whether `--hex` also applies to ids in the format `fields`, which then leaves out a revision of zero.
    let hasHexFields: Bool
    /// Whether the output says "added as learner".
    let tellsLearners: Bool
    /// Whether the output says "Finished defragmenting … took 3ms".
    package let tellsTimes: Bool
    /// Whether deleting a range starts only after two seconds, unless `--range` confirms it.
    package let hesitates: Bool
    /// The key for client URLs in member lists with hexadecimal ids.
    let hexClientURLs: String
    /// Whether `--hex` applies to all JSON responses about members, which then omit empty fields.
    let hasHexMembers: Bool
    /// Whether watch responses in JSON include the cancel reason.
    let tellsCancelReason: Bool
    /// The text after the type of an alarm.
    let alarmEnd: String
    let tables: Tables

    package static func of(_ level: Level) -> AnswerForm {
        switch level {
        case .v3_5: v3_5
        case .v3_6: v3_6
        default: v3_7
        }
    }

    private static let v3_5 = AnswerForm(
        tellsStorage: false, hasHexFields: false, tellsLearners: false, tellsTimes: false, hesitates: false,
        hexClientURLs: "clientURLS", hasHexMembers: false, tellsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_6 = AnswerForm(
        tellsStorage: true, hasHexFields: true, tellsLearners: true, tellsTimes: true, hesitates: true,
        hexClientURLs: "clientURLs", hasHexMembers: false, tellsCancelReason: false, alarmEnd: " ", tables: .dashes)
    private static let v3_7 = AnswerForm(
        tellsStorage: true, hasHexFields: true, tellsLearners: true, tellsTimes: true, hesitates: true,
        hexClientURLs: "clientURLs", hasHexMembers: true, tellsCancelReason: true, alarmEnd: "", tables: .boxes)
}
