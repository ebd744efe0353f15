// What a cluster stores without a revision: leases, users, roles and the authentication switch, as buckets of etcd's database.

import Protobuf

package struct ClusterState: Equatable, Sendable {
    package static let leases = "lease"

    /// Only the buckets that are known.
    package var buckets: [String: [[UInt8]: [UInt8]]] = [:]

    package init() {}

    package init(_ state: CoveyPB.State) { apply(state) }

    package mutating func apply(_ difference: CoveyPB.State) {
        for name in difference.buckets where buckets[name] == nil { buckets[name] = [:] }
        for entry in difference.removed { buckets[entry.bucket]?[entry.key] = nil }
        for entry in difference.entries { buckets[entry.bucket]?[entry.key] = entry.value }
    }

    /// What turns `old` into this state. The caller adds the revision and the time.
    package func difference(from old: ClusterState) -> CoveyPB.State {
        var difference = CoveyPB.State(buckets: buckets.keys.sorted())
        for (name, entries) in buckets {
            let before = old.buckets[name] ?? [:]
            for (key, value) in entries where before[key] != value {
                difference.entries.append(.init(bucket: name, key: key, value: value))
            }
            for key in before.keys where entries[key] == nil { difference.removed.append(.init(bucket: name, key: key)) }
        }
        return difference
    }

    package static func leaseKey(_ id: Int64) -> [UInt8] { (0..<8).map { UInt8(truncatingIfNeeded: id >> Int64(56 - 8 * $0)) } }

    package func lease(_ id: Int64) -> [UInt8]? { buckets[Self.leases]?[Self.leaseKey(id)] }
}
