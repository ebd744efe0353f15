// Changes that the user has made to the files of their own CAs, and that no member has yet. They can cut applications off, so they leave
// this machine only in an operation whose plan says so.

import Advice
import Inventory
import Rules

package struct PendingOwnCAs: Sendable {
    static let none = PendingOwnCAs()

    /// Of the changed certificate files.
    package private(set) var paths: [CARole: String] = [:]
    private var advice = ""

    private init() {}

    package init(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError) {
        guard let issuer = environment.certificates, let record = view.record else { return }
        for role in CARole.allCases {
            guard let path = role.settings(inventory).files?.certificate else { continue }
            let (own, bundles) = (try issuer.trustedFingerprints(role), VoterBundles(role, view).digests)
            guard !bundles.isEmpty, !bundles.values.contains(own) else { continue }
            paths[role] = path
            let renew = Remedy.renewCertificates(host: bundles.count == record.activeMembership?.voters.count ? nil : bundles.keys.min())
            let isListed = role.settings(record.inventory.inventory) == role.settings(inventory)
            let first = isListed ? "" : "apply only the change of spec.tls.\(role.rawValue)CA, and "
            advice = "Undo the change of that file, or first \(first)run: \(renew)"
        }
    }

    func without(_ roles: [CARole]) -> PendingOwnCAs {
        var rest = self
        for role in roles { rest.paths[role] = nil }
        return rest
    }

    func checkCanIssue(_ roles: [CARole]) throws(OperationError) {
        guard let role = roles.first(where: { paths[$0] != nil }), let path = paths[role] else { return }
        throw OperationError(.refused, text: "CERT: the members have other \(role.rawValue) CAs than \(path). \(advice)")
    }
}
