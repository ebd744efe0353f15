// The roles of a cluster's CAs. Each member's host holds an intermediate CA for the client and peer roles, constrained to the host's own
// names, and issues its own certificates. The agent CA has no intermediates, so no host can pose as another host or as an operator.

import Inventory

package enum CARole: String, Sendable, CaseIterable {
    case client, peer

    package func settings(_ inventory: Inventory) -> Inventory.CASettings {
        self == .client ? inventory.clientCA : inventory.peerCA
    }

    /// The roles for which the cluster has a CA. A role without TLS has none.
    package static func inUse(_ inventory: Inventory) -> [CARole] { allCases.filter { !$0.settings(inventory).isNone } }

    /// The roles whose certificates Covey issues.
    package static func issuedByCovey(_ inventory: Inventory) -> [CARole] {
        inUse(inventory).filter { $0.settings(inventory).externalDirectory == nil }
    }

    /// The file name of the CA bundle in a certificate directory.
    package var bundle: String { "\(rawValue)-ca.crt" }
}

/// Like `CARole`, including the CA of agents and operators.
package enum CAKind: String, Sendable, CaseIterable {
    case client, peer, agent

    package init(_ role: CARole) { self = role == .client ? .client : .peer }
}
