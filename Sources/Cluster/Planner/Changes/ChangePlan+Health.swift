// Finds members that a plan cannot repair, because they are unreachable or not serving. A plan reports "Nothing to do" only if there are
// none.

import Inventory

extension ChangePlan {
    package struct UnhealthyMember: Sendable, Equatable {
        package var host: String
        package var what: String
        /// The agent is reachable, so the member may still be starting.
        package var mayBeStarting: Bool

        package var text: String { "\(host): \(what)" }
    }

    /// The cluster matches the inventory and all members are healthy.
    package var isUpToDate: Bool { steps.isEmpty && differences.isEmpty && unhealthyMembers.isEmpty }

    static func unhealthyMembers(_ ledger: Ledger, _ seen: [String: ObservedState]) -> [UnhealthyMember] {
        ledger.members.filter(\.wasStarted).map(\.name).sorted().compactMap { name in
            guard let host = seen[name], host.hasAgent else {
                return UnhealthyMember(host: name, what: "agent is unreachable, so the host's files were not checked", mayBeStarting: false)
            }
            guard host.findings.isEmpty else {
                return UnhealthyMember(host: name, what: host.findings.joined(separator: "; "), mayBeStarting: false)
            }
            return host.isHealthy ? nil : UnhealthyMember(host: name, what: "member is not serving", mayBeStarting: true)
        }
    }

    /// How many more voters can fail, given their observed health.
    static func tolerance(_ ledger: Ledger, _ seen: [String: ObservedState]) -> Int {
        max(0, ledger.members.count { seen[$0.name]?.isHealthy == true } - (ledger.members.count / 2 + 1))
    }
}

extension Ledger {
    /// Renames members to the inventory's names for their addresses, because observations are keyed by those names.
    func named(as inventory: Inventory) -> Ledger {
        var ledger = self
        for index in ledger.members.indices {
            let host = inventory.hosts.first { $0.peerURL == ledger.members[index].peerURL }
            if let host { ledger.members[index].name = host.name }
        }
        return ledger
    }
}
