// An adopted unit reads its certificates from paths of its own. Covey can track them in mode `external`, but any that it issued would be
// unused, and would hide the expiry of the real ones. Revocations would have no effect.

import Advice
import Inventory

package enum AdoptedCertificates {
    /// The hosts for which this inventory has Covey issue certificates that their units never read.
    package static func unused(in inventory: Inventory) -> [String] {
        CARole.issuedByCovey(inventory).isEmpty ? [] : inventory.voters.map(\.name).filter { inventory.adoptedUnit(of: $0) != nil }
    }

    /// A cluster that is in this state already must still be repairable.
    package static func checkChange(from current: Inventory?, to target: Inventory) throws(Refusal) {
        let before = current.map(unused) ?? []
        guard let host = unused(in: target).first(where: { !before.contains($0) }), let unit = target.adoptedUnit(of: host) else { return }
        let what = "\(host) would run under \(unit), which reads neither Covey's certificates nor its revocations"
        guard current?.adoptedUnit(of: host) != nil else {
            throw Refusal(
                "CERT", what, "Delete the setting unit from all of spec.hosts, so that Covey's own unit runs etcd, and run", .apply)
        }
        throw Refusal("CERT", what, "Keep mode external in spec.tls, and add no connectors, until you have run", .migrate(engine: "covey"))
    }
}
