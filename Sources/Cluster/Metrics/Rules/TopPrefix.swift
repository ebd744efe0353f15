// Bytes written and growth per key prefix in the last hour, from the members' metrics. All members apply the same changes, but a recently
// restarted one has counted less, so the member with the highest total is used.

import JSON

package struct TopPrefix: Sendable, Equatable {
    /// The key prefix. The empty prefix stands for all keys without a slash.
    package var prefix: String
    package var writtenBytes = 0.0
    package var growthBytes = 0.0

    package init(_ prefix: String, writtenBytes: Double = 0, growthBytes: Double = 0) {
        self.prefix = prefix
        self.writtenBytes = writtenBytes
        self.growthBytes = growthBytes
    }

    /// The busiest prefixes, sorted by growth and then by bytes written.
    package static func busiest(_ counts: [String: MemberCounters]) -> [TopPrefix] {
        let perMember = counts.sorted { $0.key < $1.key }.map(\.value.prefixes.values)
        let most = perMember.max { $0.reduce(0) { $0 + $1.writtenBytes } < $1.reduce(0) { $0 + $1.writtenBytes } }
        return (most.map { Array($0) } ?? []).sorted {
            ($1.growthBytes, $1.writtenBytes, $0.prefix) < ($0.growthBytes, $0.writtenBytes, $1.prefix)
        }
    }

    /// Explains an empty list when authentication may be the reason; nil otherwise.
    package static func notice(_ counts: [String: MemberCounters]) -> String? {
        guard counts.values.contains(where: \.isAuthEnabled), counts.values.allSatisfy(\.prefixes.isEmpty) else { return nil }
        return "No key prefixes are shown. Authentication is on, so they appear only in `covey top` and `covey ui`, and only when the "
            + "operator's certificate names a user who may read all keys."
    }

    package var name: String { prefix.isEmpty ? "(keys without /)" : prefix }

    package var json: JSONValue {
        .object([
            .init("prefix", .string(prefix)), .init("writtenBytes", .number(Int64(writtenBytes))),
            .init("growthBytes", .number(Int64(growthBytes))),
        ])
    }
}
