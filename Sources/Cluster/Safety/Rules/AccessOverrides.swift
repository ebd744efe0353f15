// Overrides belong to one host, so a new member would lack the restrictions of access that the others have.

import Inventory

package enum AccessOverrides {
    /// Says which of them this host lacks; nil if none. Only those of most members count, so that one host cannot block all others.
    static func problem(on host: String, _ view: ClusterView) -> String? {
        guard let own = view.agents[host]?.accessOverrides, let ledger = view.ledger else { return nil }
        let others = ledger.voters.filter { $0.name != host }.compactMap { view.agents[$0.name] }
        let missing = LocalOverride.accessFlags.filter { flag in
            !own.contains(flag) && others.isMajority { $0.accessOverrides.contains(flag) }
        }
        guard !missing.isEmpty else { return nil }
        return "it lacks \(missing.joined(separator: ", ")), which the other members have in /etc/covey/\(ledger.cluster)/server.d"
    }

    package static func check(joining hosts: [String], _ view: ClusterView) throws(Refusal) {
        for host in hosts {
            guard let problem = problem(on: host, view) else { continue }
            throw Refusal("HOSTS", "\(host): \(problem)", "Copy those settings to \(host) first.")
        }
    }
}
