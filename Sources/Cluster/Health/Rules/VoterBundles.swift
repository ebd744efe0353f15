// The CAs that the voters trust, as their agents report them.

import AgentProtocol
import Inventory

package struct VoterBundles {
    /// By voter, the SHA-256 of each CA in its bundle. The first one issues. Those that have not reported a bundle are left out.
    package let digests: [String: [String]]

    package init(_ role: CARole, _ view: ClusterView) {
        let voters = view.record?.activeMembership?.voters.map(\.name) ?? []
        digests = view.agents.mapValues { role == .client ? $0.clientTrustDigests : $0.peerTrustDigests }.filter {
            voters.contains($0.key) && !$0.value.isEmpty
        }
    }

    /// Whether a new member with this intermediate CA would trust other CAs than the voters, as after a change that its host has missed.
    package static func differ(from intermediate: AgentPB.CertificateState, on host: String, _ view: ClusterView) -> Bool {
        guard let role = CARole(rawValue: intermediate.name), let inventory = view.record?.inventory.inventory,
            CARole.issuedByCovey(inventory).contains(role), case let bundles = VoterBundles(role, view).digests, !bundles.isEmpty,
            bundles[host] == nil, !intermediate.trustDigests.isEmpty
        else { return false }
        guard role.settings(inventory).files == nil else { return !bundles.values.contains(intermediate.trustDigests) }
        // Early in a rotation, the voters also trust a CA that has not issued anything.
        return !bundles.values.contains { intermediate.trustDigests.allSatisfy($0.contains) }
    }
}
