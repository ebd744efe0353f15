// The intermediate CAs that a host may hold: for member certificates, and for agent certificates. A host that holds one for members also
// holds the one for agents, so both kinds renew automatically.
//
// Agents accept each other's certificates from an intermediate CA. An operator's certificate must come from the root CA, whose key never
// leaves the operator's machine, so compromising an issuer host does not grant operator rights. Nor does it grant access as an etcd user:
// an intermediate CA can certify only hosts (Certificate.hostUnit).

import Inventory

package enum CARole: String, Sendable, CaseIterable {
    case client, peer

    package func settings(_ inventory: Inventory) -> Inventory.CASettings {
        self == .client ? inventory.clientCA : inventory.peerCA
    }

    /// The roles for which the cluster has a CA. A role without TLS has none.
    package static func inUse(_ inventory: Inventory) -> [CARole] { allCases.filter { !$0.settings(inventory).isNone } }

    /// The file name of the CA bundle in a certificate directory.
    package var bundle: String { "\(rawValue)-ca.crt" }
}

package enum IntermediateCAKind: String, Sendable, CaseIterable {
    case client, peer, agent

    package init(_ role: CARole) { self = role == .client ? .client : .peer }

    /// The text shown for an intermediate CA without name constraints, as earlier versions created. Its key can impersonate etcd users.
    package static let unconfined = "has no name constraints"

    /// The hosts that hold this intermediate CA, in the order in which they are tried.
    package func issuerHosts(_ inventory: Inventory) -> [String] {
        switch self {
        case .client: return inventory.clientCA.issuers
        case .peer: return inventory.peerCA.issuers
        case .agent:
            var seen: Set<String> = []
            return (inventory.clientCA.issuers + inventory.peerCA.issuers).filter { seen.insert($0).inserted }
        }
    }
}
