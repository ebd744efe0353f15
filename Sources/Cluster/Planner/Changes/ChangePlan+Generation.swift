// Prevents an outdated inventory from reverting newer changes. Users raise `metadata.generation` with each change. A lower generation means
// that the file is outdated; the same generation with different content means that two people edited it concurrently. Without generations
// this cannot be detected.

import Inventory

extension ChangePlan {
    /// The inventory in effect according to the newest ledger: its generation, its digest, and a host that has it.
    private struct ActiveInventory {
        var generation: Int64
        var digest: String
        var host: String

        init?(_ seen: [String: ObservedState]) {
            let known = seen.filter { $0.value.hasAgent && !$0.value.isDiscarded && $0.value.ledger?.state == .active }
            guard let ledger = Ledger.newest(known.values.compactMap(\.ledger)) else { return nil }
            let matching = known.filter { $0.value.inventoryDigest == ledger.digest.hex }
            guard let newest = matching.max(by: { ($0.value.inventoryGeneration, $1.key) < ($1.value.inventoryGeneration, $0.key) })
            else { return nil }
            (generation, digest, host) = (newest.value.inventoryGeneration, ledger.digest.hex, newest.key)
        }
    }

    /// Throws if the inventory is outdated or was edited concurrently. `mayDiffer` allows different content with the same generation, for
    /// commands that edit the inventory themselves.
    package static func checkGeneration(_ inventory: Inventory, _ seen: [String: ObservedState], mayDiffer: Bool = false) throws(Refusal) {
        guard let current = ActiveInventory(seen), inventory.digest.hex != current.digest else { return }
        let own = inventory.generation
        let what: String
        if own < current.generation {
            let file = own == 0 ? "this inventory has no generation" : "this inventory is generation \(own)"
            what = "\(file), but generation \(current.generation)"
        } else if own == current.generation, own > 0, !mayDiffer {
            what = "another inventory with the same generation, \(own),"
        } else {
            return
        }
        throw Refusal(
            check: "GENERATION", what: "\(what) is in effect: applying this file would revert newer changes",
            next: "Nothing was changed. Fetch the newer file; \(current.host) has it as /etc/covey/\(inventory.name)/cluster.yaml. "
                + "To apply your file anyway, set metadata.generation: \(current.generation + 1)")
    }
}
