// Decides whether this agent may reconcile the cluster with the inventory file on its host, or what it must wait for. Given the same
// reports, all agents choose the same coordinator; if the reports differ, the operation lock prevents two from acting.
//
// Nothing starts unless every host in the file is reachable and has the same file and generation. A change with any loss is left to an
// operator (see `UnattendedPolicy`).

import Advice
import AgentProtocol
import Inventory

package struct ReconcileRules: Sendable {
    package enum Decision: Sendable, Equatable {
        /// The cluster matches the file.
        case settled(String)
        /// The agent waits until something else changes.
        case waiting(String)
        /// The agent waits until a person acts.
        case needsOperator(String)
        case follows(String)
        case coordinates
    }

    private let host: String
    private let path: String
    private let inventory: Inventory
    /// Of the file as it is written.
    private let fileDigest: InventoryDigest
    private let view: ClusterView

    /// `view` needs no member reports.
    package init(host: String, path: String, file: InventoryDocument, view: ClusterView) throws(InventoryDocument.Failure) {
        self.host = host
        self.path = path
        self.view = view
        inventory = (try view.record?.content.resolving(file) ?? file).inventory
        fileDigest = file.inventory.digest
    }

    private var apply: String { Remedy.apply.command(file: path) }

    package func decide() -> Decision {
        guard inventory.hosts.contains(where: { $0.name == host }) else { return .waiting("\(path) does not name this host, \(host)") }
        let disagreements = inventory.hosts.compactMap { disagreement($0.name) }
        guard disagreements.isEmpty else { return .waiting(disagreements.joined(separator: "; ")) }
        guard let record = view.record?.content else {
            return .needsOperator("no operator has approved this cluster yet; run \(Remedy.distributeCAs), or: \(apply)")
        }
        guard view.forks.isEmpty else { return .needsOperator("the hosts run competing timelines; run: \(Remedy.show(.status))") }
        guard record.pauseReason.isEmpty else { return .waiting("paused: \(record.pauseReason)") }
        if let open = record.openOperation, !open.isOwnedByAgent {
            return .waiting(
                "operation \(open.id) of \(open.owner) is still open; run \(Remedy.resume(operation: nil)) or "
                    + "\(Remedy.abort(operation: nil))"
            )
        }
        if let open = record.openOperation, !open.isReconciliation { return .waiting("operation \(open.id) is in progress") }
        if let host = record.drained.first { return .waiting("\(host) is drained; to bring it back: \(apply)") }
        if let host = record.joining.first { return .waiting("\(host) is taking the place of a dead member") }
        if let last = record.operation, record.abortedFileVersion == Self.fileVersion(inventory) {
            let what = last.isAborted ? "\(last.id) was aborted \(last.outcome)" : "this change was aborted"
            return .needsOperator("\(what); raise the file's generation, or run \(Remedy.apply)")
        }
        guard let membership = record.activeMembership else {
            guard record.endedTimelines.isEmpty else {
                return .needsOperator("cluster \(inventory.name) existed before, so it is not bootstrapped again automatically: \(apply)")
            }
            return missingPrerequisite(inventory.voters) ?? chooseCoordinator(inventory.voters.map(\.name))
        }
        return decideChange(record, membership)
    }

    /// Identifies a file in the record of an unattended operation.
    package static func fileVersion(_ inventory: Inventory) -> String { "\(inventory.digest.short)-\(inventory.generation)" }

    private func disagreement(_ name: String) -> String? {
        guard let agent = view.agents[name] else { return "the agent on \(name) is unreachable" }
        guard let file = agent.file else { return "\(name) has no inventory file" }
        if !file.problem.isEmpty { return "invalid inventory on \(name): \(file.problem)" }
        if file.digest != fileDigest.hex {
            return "inventory mismatch on \(name): digest \(file.digest.reported.prefix(12)), generation \(file.generation); this host has "
                + "\(fileDigest.short), generation \(inventory.generation)"
        }
        guard file.generation != inventory.generation else { return nil }
        return "\(name) has inventory generation \(file.generation); this host has \(inventory.generation)"
    }

    /// The first candidate by name coordinates the change.
    private func chooseCoordinator(_ candidates: [String]) -> Decision {
        if let busy = view.agents.filter({ $0.value.file?.isCoordinating == true && $0.key != host }).keys.min() { return .follows(busy) }
        guard let chosen = candidates.min() else { return .waiting("no host can coordinate the change") }
        return chosen == host ? .coordinates : .follows(chosen)
    }

    /// Agents have no CA keys and cannot upload a release, so a joining host must have both already.
    private func missingPrerequisite(_ joining: [Inventory.Host]) -> Decision? {
        if !joining.isEmpty, let binary = inventory.artifact.file {
            return .needsOperator("new members need \(binary), which an operator must upload: \(apply)")
        }
        for host in joining {
            let held = view.agents[host.name]?.intermediates.filter(\.problem.isEmpty).map(\.name) ?? []
            guard let role = CARole.issuedByCovey(inventory).first(where: { !held.contains($0.rawValue) }) else { continue }
            return .needsOperator("\(host.name) has no intermediate \(role.rawValue) CA; run \(Remedy.distributeCAs), or: \(apply)")
        }
        return nil
    }

    private func decideChange(_ record: ClusterRecord, _ membership: Ledger) -> Decision {
        let current = record.inventory.inventory
        let isInEffect = current.digest == inventory.digest
        guard isInEffect || inventory.generation > current.generation else {
            let relation =
                inventory.generation == current.generation
                ? "is already in effect with different settings" : "is older than \(current.generation), which is in effect"
            return .needsOperator(
                "generation \(inventory.generation) of \(path) \(relation): "
                    + "set a generation above \(current.generation), or fetch the newer file"
            )
        }
        let leaving = membership.members.filter { member in member.isLeaving || !inventory.voters.contains { $0.peerURL == member.peerURL }
        }
        guard leaving.isEmpty else {
            return .needsOperator(
                "the inventory removes or moves \(leaving.map(\.name).joined(separator: ", ")), which needs confirmation: \(apply)")
        }
        if !isInEffect, let binary = inventory.artifact.file {
            return .needsOperator("the inventory specifies the release \(binary), and only an operator can change releases: \(apply)")
        }
        let joining = inventory.voters.filter { !membership.hasStarted($0) }
        if let missing = missingPrerequisite(joining) { return missing }
        let names = membership.voters.map(\.name)
        let reports = names.compactMap { name in view.agents[name].map { (name: name, agent: $0) } }
        let hasStaleFiles = reports.contains { $0.agent.inventoryDigest != inventory.digest.hex }
        let needsRestart = reports.contains(where: \.agent.needsRestart)
        if record.openOperation != nil || !isInEffect || hasStaleFiles || !joining.isEmpty || needsRestart && names.count > 2 {
            return chooseCoordinator(names)
        }
        if needsRestart { return .needsOperator("the change needs a restart that interrupts service: \(Remedy.restart(host: nil))") }
        // Manual changes are usually deliberate, especially a masked unit, so the agent does not revert them on its own.
        if let changed = reports.first(where: { !$0.agent.differences.isEmpty }) {
            let what = changed.agent.differences.map(\.sentence).joined(separator: "; ")
            return .needsOperator("\(changed.name) was changed by hand: \(what). \(apply) corrects it")
        }
        return .settled("in effect, generation \(inventory.generation), digest \(inventory.digest.short)")
    }
}
