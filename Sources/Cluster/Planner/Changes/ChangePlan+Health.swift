// What a plan leaves as it is because no step of it would help: members that are silent, or that do not serve. "Nothing to do" is said of
// members that are well.

import Inventory

extension ChangePlan {
    package struct Unwell: Sendable, Equatable {
        package var host: String
        package var what: String
        /// Its agent answers, so that it may be a moment after its start.
        package var mayBeComing: Bool

        package var text: String { "\(host): \(what)" }
    }

    /// Nothing is left to be done, by whomever.
    package var isAsItShouldBe: Bool { steps.isEmpty && differences.isEmpty && unwell.isEmpty }

    static func unwell(_ ledger: Ledger, _ seen: [String: Seen]) -> [Unwell] {
        ledger.members.filter(\.wasStarted).map(\.name).sorted().compactMap { name in
            guard let host = seen[name], host.hasAgent else {
                return Unwell(host: name, what: "its agent does not answer, so nobody knows how its files are", mayBeComing: false)
            }
            guard host.troubles.isEmpty else { return Unwell(host: name, what: host.troubles.joined(separator: "; "), mayBeComing: false) }
            return host.isHealthy ? nil : Unwell(host: name, what: "its member does not serve", mayBeComing: true)
        }
    }

    /// Voters that may fail now, by what is seen of them.
    static func tolerance(_ ledger: Ledger, _ seen: [String: Seen]) -> Int {
        max(0, ledger.members.count { seen[$0.name]?.isHealthy == true } - (ledger.members.count / 2 + 1))
    }
}

extension Ledger {
    /// Members by the names that the inventory has for their addresses: hosts are asked by those.
    func named(as inventory: Inventory) -> Ledger {
        var ledger = self
        for index in ledger.members.indices {
            let host = inventory.hosts.first { $0.peerURL == ledger.members[index].peerURL }
            if let host { ledger.members[index].name = host.name }
        }
        return ledger
    }
}
