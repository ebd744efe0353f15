// A plan that is reviewed now and executed later, possibly on another machine. It is only compared with a fresh plan, so nothing in the
// file can make Covey do anything.

import Advice
import Inventory
import JSON

package struct SavedPlan: Sendable, Equatable {
    private let uid: String
    /// The digests of the inventory file, and of the inventory that was in effect with its history, since it may return after a revert.
    private let file: String
    private let basis: String
    /// They are sorted, because their order depends on which member leads.
    private let effects: [String]

    package init(_ plan: ChangePlan, file: Inventory, changes: [String], _ record: ClusterRecord?) {
        uid = file.uid ?? ""
        // The digest leaves the hooks out, but they run with the operator's keys.
        let hooks = Hooks.Event.allCases.map(file.hooks.command)
        self.file = file.digest.hex + (file.hooks.isEmpty ? "" : InventoryHash.of("\(hooks)"))
        basis = record.map { $0.inventory.inventory.digest.hex + $0.fileVersion } ?? ""
        var effects = changes + plan.steps.map(\.action.text) + plan.impact.losses.map(\.text)
        effects += plan.differences.flatMap { drift in ([drift.found.what] + drift.found.lines).map { "\(drift.host): \($0)" } }
        if let tolerance = plan.impact.tolerance { effects.append("can lose \(tolerance)") }
        self.effects = effects.sorted()
    }

    package init?(_ json: JSONValue) {
        guard json["schemaVersion"]?.int64 == 1, let uid = json["uid"]?.string, let file = json["file"]?.string,
            let basis = json["basis"]?.string, let effects = json["effects"]?.array
        else { return nil }
        self.uid = uid
        self.file = file
        self.basis = basis
        self.effects = effects.compactMap(\.string)
    }

    package var json: JSONValue {
        .object([
            .init("schemaVersion", .number(1)), .init("uid", .string(uid)), .init("file", .string(file)), .init("basis", .string(basis)),
            .init("effects", .array(effects.map { .string($0) })),
        ])
    }

    /// Throws unless `current` is this plan, or nothing is left of it, as when a job is run again.
    package func check(allows current: SavedPlan) throws(Refusal) {
        func refusal(_ what: String) -> Refusal { Refusal("PLAN", what, "Save a new plan, and review it", .savePlan) }
        guard uid == current.uid else { throw refusal("the plan was saved for another cluster") }
        guard file == current.file else { throw refusal("the inventory file has changed since the plan was saved") }
        if current.effects.isEmpty { return }
        guard basis == current.basis else { throw refusal("the inventory in effect has changed since the plan was saved") }
        guard effects != current.effects else { return }
        let added = current.effects.filter { !effects.contains($0) }.map { "now: \($0)" }
        let removed = effects.filter { !current.effects.contains($0) }.map { "no longer: \($0.reported)" }
        throw refusal("the cluster has changed since the plan was saved (\((added + removed).joined(separator: "; ")))")
    }
}
