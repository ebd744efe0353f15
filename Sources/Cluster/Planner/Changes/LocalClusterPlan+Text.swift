// A plan of `covey up` as text and as JSON.

import Inventory
import JSON

extension LocalClusterPlan {
    package func json(_ inventory: Inventory) -> JSONValue {
        var aside: [String] = []
        let word: String
        switch kind {
        case .bootstrap: word = "bootstrap"
        case .resume: word = "resume"
        case .restart(let quarantine): (word, aside) = ("restart", quarantine)
        case .start: word = "start"
        }
        return .object([
            .init("schemaVersion", .number(1)), .init("cluster", .string(inventory.name)), .init("kind", .string(word)),
            .init("members", .array(members.map { .string($0) })), .init("setAside", .array(aside.map { .string($0) })),
            .init(
                "leftOut",
                .array(leftOut.map { .object([.init("name", .string($0.name)), .init("reason", .string($0.reason))]) })),
        ])
    }

    /// The plan as the operator sees it.
    package func text(_ inventory: Inventory, _ ledger: Ledger?) -> String {
        var out = "Cluster \(inventory.name)"
        if let ledger {
            let change = ledger.digest == inventory.digest ? "unchanged" : "the inventory has changed"
            out +=
                "  id \(ledger.clusterID.isEmpty ? "not yet" : ledger.clusterID)  generation \(ledger.generation), \(change)"
        }
        out += "\n"
        let names = members.joined(separator: ", ")
        switch kind {
        case .bootstrap: out += "  + create it with \(names): CAs, certificates, a new token\n"
        case .resume: out += "  + continue an interrupted bootstrap: \(names)\n"
        case .restart(let quarantine):
            if !quarantine.isEmpty {
                out += "  ! quarantine the data that an interrupted bootstrap left on \(quarantine.joined(separator: ", "))\n"
            }
            out += "  + create it with \(names), and a new token\n"
        case .start: out += "  = start \(names) with their data\n"
        }
        for left in leftOut { out += "  ! leave out \(left.name): \(left.reason)\n" }
        return out + "Voters \(inventory.voters.count), quorum \(inventory.quorum), can lose \(inventory.tolerance)\n"
    }
}
