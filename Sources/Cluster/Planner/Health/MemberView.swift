// What one member reports about itself at one moment.

import Inventory
import JSON
import Primitives

package struct MemberView: Sendable, Equatable {
    package enum Health: Sendable, Equatable {
        case healthy
        /// The member is reachable and reports why it cannot serve.
        case unhealthy(String)
        case unreachable(String)

        /// The state in words.
        package var text: String {
            switch self {
            case .healthy: "healthy"
            case .unhealthy(let reason): "unhealthy: \(reason)"
            case .unreachable(let reason): "unreachable: \(reason)"
            }
        }
    }

    package var health: Health
    /// Nil if the member is unreachable.
    package var facts: Facts?
    /// The connection was refused: the host is up, but nothing listens on the port.
    package var isRefused = false

    package init(health: Health, facts: Facts? = nil, isRefused: Bool = false) {
        self.health = health
        self.facts = facts
        self.isRefused = isRefused
    }

    package struct Facts: Sendable, Equatable {
        package var memberID: UInt64
        package var clusterID: UInt64
        package var leaderID: UInt64
        package var version: String
        package var term: UInt64
        package var raftIndex: UInt64
        package var appliedIndex: UInt64
        package var revision: Int64
        package var storeBytes: Int64
        package var storeBytesInUse: Int64
        package var isLearner: Bool
        package var errors: [String]

        package var isOutOfSpace: Bool { errors.contains { $0.contains("NOSPACE") } }
        package var isLeader: Bool { leaderID != 0 && leaderID == memberID }
    }

    package var isHealthy: Bool { health == .healthy }
    package var isReachable: Bool { if case .unreachable = health { false } else { true } }
}

extension MemberView.Facts {
    /// Numbers of 64 bits are strings in the gateway's JSON, and zero values are left out.
    package init?(_ json: JSONValue) {
        guard let header = json["header"] else { return nil }
        func number(_ value: JSONValue?) -> UInt64 { value?.string.flatMap { UInt64($0) } ?? value?.uint64 ?? 0 }
        memberID = number(header["member_id"])
        clusterID = number(header["cluster_id"])
        revision = Int64(clamping: number(header["revision"]))
        leaderID = number(json["leader"])
        version = json["version"]?.string ?? ""
        term = number(json["raftTerm"])
        raftIndex = number(json["raftIndex"])
        appliedIndex = number(json["raftAppliedIndex"])
        storeBytes = Int64(clamping: number(json["dbSize"]))
        storeBytesInUse = Int64(clamping: number(json["dbSizeInUse"]))
        isLearner = json["isLearner"]?.bool ?? false
        errors = json["errors"]?.array?.compactMap(\.string) ?? []
    }
}

extension MemberView {
    /// The lag, in entries, above which a member counts as behind. It exceeds the skew between two status responses, and is small enough to
    /// catch up immediately.
    package static let lagMax: UInt64 = 250
}

extension [String: MemberView] {
    /// The length of the longest log that any member reported.
    package var longestLog: UInt64 { values.compactMap { $0.facts?.raftIndex }.max() ?? 0 }

    /// How many entries this member has not applied; nil when it reports nothing about itself.
    package func lag(of name: String) -> UInt64? { self[name]?.facts.map { longestLog - Swift.min(longestLog, $0.appliedIndex) } }
}
