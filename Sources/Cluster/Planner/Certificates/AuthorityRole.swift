// The authorities that a host may hold to issue certificates in the operator's name: for members, and for the agents themselves. A
// host that holds one for members also holds the one for agents, so that wherever members' certificates are renewed automatically,
// agents' are too.
//
// Agents accept each other's certificates from a holder. An operator's certificate must come from the authority itself, which never
// leaves the operator's machine, so somebody who breaks into a holder does not become an operator. Nor do they become a user of the
// store: a held authority can certify only hosts (Certificate.hostUnit), which are not users.

import Inventory

package enum AuthorityRole: String, Sendable, CaseIterable {
    case client, peer

    package func settings(_ inventory: Inventory) -> Inventory.Authority {
        self == .client ? inventory.clientCA : inventory.peerCA
    }

    /// Those that a cluster has: for a side without TLS there is none.
    package static func inUse(_ inventory: Inventory) -> [AuthorityRole] { allCases.filter { !$0.settings(inventory).isNone } }

    /// The name of the bundle in a folder of certificates.
    package var bundle: String { "\(rawValue)-ca.crt" }
}

package enum HeldAuthority: String, Sendable, CaseIterable {
    case client, peer, agent

    package init(_ role: AuthorityRole) { self = role == .client ? .client : .peer }

    /// The problem of authorities made by an earlier version: whoever has the key can create users of the store.
    package static let unconfined = "may certify any name"

    /// The hosts that hold this authority, in the order in which they are asked.
    package func holders(_ inventory: Inventory) -> [String] {
        switch self {
        case .client: return inventory.clientCA.holders
        case .peer: return inventory.peerCA.holders
        case .agent:
            var seen: Set<String> = []
            return (inventory.clientCA.holders + inventory.peerCA.holders).filter { seen.insert($0).inserted }
        }
    }
}
