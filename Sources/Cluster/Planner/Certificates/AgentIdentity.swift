import Inventory

/// The certificate that identifies an agent to operators and to other agents: its name, when it is renewed, and how to replace it
/// after it has expired.
package enum AgentIdentity {
    package static let lifetime: Int64 = 365 * 86_400
    /// The certificate kind in requests and responses, alongside `server`, `peer` and `client`.
    package static let name = "agent"

    package static func commonName(_ host: String) -> String { "agent:\(host)" }

    package static func rules(_ inventory: Inventory?, _ host: String) -> RenewalRules {
        let hosts = inventory?.hosts ?? []
        return RenewalRules(
            lifetime: lifetime, renewAt: 2.0 / 3, place: hosts.firstIndex { $0.name == host } ?? 0, count: max(1, hosts.count))
    }

    /// The advice for an expired identity, which can no longer be renewed over its own connection.
    package static func reenrollAdvice(_ host: String) -> String {
        "enroll the host again: covey enroll \(host) (ssh), or covey enroll --token \(host)"
    }
}

extension AgentIdentity {
    /// The message for an expired identity.
    package static func expiredMessage(_ host: String, _ end: Int64) -> String {
        "agent certificate expired on \(UTCTime.text(end)); \(reenrollAdvice(host))"
    }
}
