// `covey op resume` and `covey op abort`: continue an operation that stopped midway, or give it up. Both use the inventory with
// which the operation began, which the hosts have kept. That inventory must not choose what runs on the operator's machine.

import AgentAPI
import CLI
import Inventory
import Operations
import Planner
import Protobuf

extension Verb {
    static let resumeOperation = Verb.onFleet(
        Command(
            "resume", "[ID]", "resume an interrupted operation",
            options: Options.usual + Options.membership + [Options.soak, Options.confirm])
    ) { command, fleet throws(FleetFailure) in
        let own = command.file
        let (operation, command, fleet) = try await command.opened(fleet)
        // The binary is run on this machine to learn its version.
        if let binary = fleet.inventory.artifact.file, binary != own.inventory.artifact.file {
            throw FleetFailure(
                code: 3,
                text: "according to the hosts, \(operation.id) installs \(binary), which \(own.path) does not specify. Nothing was "
                    + "changed.\nIf that is correct, set spec.server.artifact.file to it and resume again; otherwise: covey op "
                    + "abort \(operation.id)")
        }
        return try await command.goOn(operation, fleet)
    }

    static let abortOperation = Verb.onFleet(
        Command("abort", "[ID]", "abort an operation, and roll back what can be rolled back", options: Options.usual + [Options.confirm])
    ) { command, fleet throws(FleetFailure) in
        let (operation, _, fleet) = try await command.opened(fleet)
        return try await fleet.giveUp(operation)
    }
}

extension FleetCommand {
    /// The operation, and the command and fleet with the inventory it was begun with.
    fileprivate func opened(_ fleet: Fleet) async throws(FleetFailure) -> (AgentPB.Operation, FleetCommand, Fleet) {
        let operation = try await fleet.lastOperation(words.first)
        guard operation.state == "open" else {
            throw FleetFailure(code: 3, text: "operation \(operation.id) has ended: \(operation.state)")
        }
        try await confirmIfUncorroborated(operation, fleet)
        guard !operation.inventory.isEmpty, operation.inventory != fleet.text else { return (operation, self, fleet) }
        // Later changes to the file have to wait for the next `apply`.
        let inventory: Inventory
        do throws(InventoryFile.Failure) {
            inventory = try InventoryFile.parse(Array(operation.inventory.utf8), "the inventory of \(operation.id)").inventory
        } catch { throw FleetFailure(code: 3, text: error.description) }
        fleet.events.tell(
            "\(operation.id) was started with an inventory that differs from \(file.path); using the original inventory, except "
                + "for its hooks")
        let theirs = InventoryFile(path: file.path, inventory: inventory, warnings: [])
        let command = FleetCommand(name: name, words: words, values: values, file: theirs)
        return (operation, command, try Fleet(fleet, theirs, operation.inventory, command.folder))
    }

    /// An operation is recorded on every host that answers before its first step. A record that only one host has may be made up,
    /// and resuming or undoing it can stop the servers of the others and quarantine their data.
    private func confirmIfUncorroborated(_ operation: AgentPB.Operation, _ fleet: Fleet) async throws(FleetFailure) {
        let seen = await fleet.agents.observe(inventory.hosts.map(\.name), fleet.cluster)
        let witnesses = seen.filter { _, agent in
            guard let other = agent.operation else { return false }
            return other.state == "open" && other.id == operation.id && other.kind == operation.kind
                && other.arguments == operation.arguments && other.inventory == operation.inventory
        }
        let atRisk = seen.filter { witnesses[$0.key] == nil && ($0.value.hasData || ($0.value.unit?.mainProcess ?? 0) > 0) }.keys.sorted()
        guard witnesses.count < 2, !atRisk.isEmpty else { return }
        try confirm(
            "Only \(witnesses.keys.first ?? "one host") has a record of the open operation \(operation.id): "
                + ([operation.kind] + operation.arguments).joined(separator: " ")
                + "\nActing on it may stop the servers and quarantine the data of \(atRisk.joined(separator: ", ")). Continue "
                + "only if you know who started it.\n")
    }

    fileprivate func goOn(_ operation: AgentPB.Operation, _ fleet: Fleet) async throws(FleetFailure) -> Int32 {
        let recorded = operation.arguments
        guard ClusterChange.kinds.contains(operation.kind) else {
            guard !values.bool("dry-run") else {
                throw FleetFailure(code: 2, text: "--dry-run is not supported when resuming a \(operation.kind) operation")
            }
            let overrides = try overrides()
            let arguments = overrides.gates.isEmpty ? recorded : recorded.words + overrides.arguments
            guard let procedure = ProcedureList.procedure(operation.kind, recorded: arguments) else {
                return try await fleet.giveUp(operation)
            }
            try await fleet.carryOut(procedure, resuming: operation)
            return 0
        }
        var wish = try wish(operation.kind == "members" ? recorded.words : nil)
        if wish.overrides.gates.isEmpty { wish.overrides = Overrides(recorded: recorded) }
        wish.attestedDead.formUnion(recorded.compactMap { $0.hasPrefix("--attest-dead=") ? String($0.dropFirst(14)) : nil })
        wish.rebuilds = ChangePlan.Wish.rebuilds(recorded: recorded)
        wish.acceptsAnyCount = wish.acceptsAnyCount || recorded.contains("--accept-even")
        return try await carryOut(ClusterChange(wish, operation.kind, recorded.words, resuming: operation), fleet)
    }
}

extension Fleet {
    fileprivate func giveUp(_ operation: AgentPB.Operation) async throws(FleetFailure) -> Int32 {
        let procedure = ProcedureList.procedure(operation.kind, recorded: operation.arguments)
        let held = try await claim(operation.kind, operation.arguments, resuming: operation, without: procedure?.absent ?? [])
        try await procedure?.takeBack(self, held)
        if ClusterChange.kinds.contains(operation.kind) {
            let ledger = await look().ledger
            if ledger?.state == .active {
                try await membership.takeBack(held)
            } else if ledger != nil {
                try await founding.takeBack(held)
            }
        }
        await release(held, "aborted", "by \(held.operation.owner)", isGivenUp: true)
        events.tell("operation \(operation.id) was aborted")
        return 0
    }
}
