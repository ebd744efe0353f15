// An adopted unit reads its certificates from paths of its own. Covey can track them in mode `external`, but any that it issued would be
// unused, and would hide the expiry of the real ones. Revocations would have no effect.

import Advice
import AgentProtocol
import Inventory

package enum AdoptedCertificates {
    /// The hosts for which this inventory has Covey issue certificates that their units never read.
    package static func unused(in inventory: Inventory) -> [String] {
        CARole.issuedByCovey(inventory).isEmpty ? [] : inventory.voters.map(\.name).filter { inventory.adoptedUnit(of: $0) != nil }
    }

    /// A cluster that is in this state already must still be repairable.
    package static func checkChange(of record: ClusterRecord?, to target: Inventory, now: Int64) throws(Refusal) {
        let current = record?.inventory.inventory
        // What Covey has issued in an earlier mode stays valid, unless the members read its revocations.
        let hasIssued = record.map { $0.issued + $0.revoked }?.contains { CARole(rawValue: $0.ca) != nil && $0.notAfter > now } == true
        let isIssuing = !CARole.issuedByCovey(target).isEmpty
        for host in target.voters.map(\.name) {
            guard let unit = target.adoptedUnit(of: host) else { continue }
            let what = "\(host) would run under \(unit), which reads neither Covey's certificates nor its revocations"
            if current?.adoptedUnit(of: host) == nil, isIssuing || hasIssued {
                throw Refusal(
                    "CERT", what, "Delete the setting unit from all of spec.hosts, so that Covey's own unit runs etcd, and run", .apply)
            }
            if isIssuing, current.map(unused)?.contains(host) != true {
                throw Refusal(
                    "CERT", what, "Keep mode external in spec.tls, and add no connectors, until you have run", .migrate(engine: "covey"))
            }
        }
    }
}

extension CARole {
    /// The roles whose certificates were external, and are issued by Covey under `target`.
    package static func takenOver(by target: Inventory, from record: ClusterRecord?) -> [CARole] {
        guard let record, record.activeMembership != nil else { return [] }
        return issuedByCovey(target).filter { $0.settings(record.inventory.inventory).externalDirectory != nil }
    }
}
