// Keeps an old checkout from undoing what a colleague has changed since. Whoever writes `metadata.generation` into the inventory raises
// it with each change; a file with a lower one was overtaken, and one with the same number and other contents was changed by two people
// side by side. Without generations nobody can tell an old file from a new one.

import Inventory

extension ChangePlan {
    /// What the hosts go by: the generation of the inventory that the newest ledger names, and a host that has it.
    private struct InEffect {
        var generation: Int64
        var digest: String
        var host: String

        init?(_ seen: [String: Seen]) {
            let known = seen.filter { $0.value.hasAgent && !$0.value.isVoid && $0.value.ledger?.state == .active }
            guard let ledger = Ledger.newest(known.values.compactMap(\.ledger)) else { return nil }
            let holders = known.filter { $0.value.inventoryDigest == ledger.digest.hex }
            guard let newest = holders.max(by: { ($0.value.inventoryGeneration, $1.key) < ($1.value.inventoryGeneration, $0.key) })
            else { return nil }
            (generation, digest, host) = (newest.value.inventoryGeneration, ledger.digest.hex, newest.key)
        }
    }

    /// `mayDiffer`: the inventory may have other contents and the same generation, because the command itself has changed it.
    package static func checkGeneration(_ inventory: Inventory, _ seen: [String: Seen], mayDiffer: Bool = false) throws(Refusal) {
        guard let current = InEffect(seen), inventory.digest.hex != current.digest else { return }
        let own = inventory.generation
        let what: String
        if own < current.generation {
            let file = own == 0 ? "this inventory has no generation" : "this inventory is generation \(own)"
            what = "\(file), and \(current.generation)"
        } else if own == current.generation, own > 0, !mayDiffer {
            what = "another inventory with the same generation, \(own),"
        } else {
            return
        }
        throw Refusal(
            gate: "GENERATION", what: "\(what) is in effect: somebody has changed the cluster since, and this would undo it",
            next: "Nothing was changed. Fetch the newer file; \(current.host) has it as /etc/covey/\(inventory.name)/cluster.yaml. "
                + "If yours is meant, write a higher one into it: metadata.generation: \(current.generation + 1)")
    }
}
