// `covey op resume` and `covey op abort`: continue an operation that stopped midway, or give it up. Both use the inventory with
// which the operation began, which the hosts have kept. That inventory must not choose what runs on the operator's machine.

import AgentAPI
import CLI
import Inventory
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let resumeOperation = Subcommand.onFleet(
        Command(
            "resume", "[ID]", "resume an interrupted operation",
            options: CommonOptions.standard + CommonOptions.membership + [CommonOptions.soak, CommonOptions.confirm])
    ) { command, fleet throws(OperationError) in
        let own = command.file
        let (operation, command, fleet) = try await command.loadOpenOperation(fleet)
        // The binary is run on this machine to learn its version.
        if let binary = fleet.inventory.artifact.file, binary != own.inventory.artifact.file {
            throw OperationError(
                code: 3,
                text: "according to the hosts, \(operation.id) installs \(binary), which \(own.path) does not specify. Nothing was "
                    + "changed.\nIf that is correct, set spec.server.artifact.file to it and resume again; otherwise: covey op "
                    + "abort \(operation.id)")
        }
        return try await command.resumeOperation(operation, fleet)
    }

    static let abortOperation = Subcommand.onFleet(
        Command(
            "abort", "[ID]", "abort an operation, and roll back what can be rolled back",
            options: CommonOptions.standard + [CommonOptions.confirm])
    ) { command, fleet throws(OperationError) in
        let (operation, _, fleet) = try await command.loadOpenOperation(fleet)
        return try await fleet.abortOperation(operation)
    }
}

extension FleetCommand {
    /// The operation, and the command and fleet with the inventory it was begun with.
    fileprivate func loadOpenOperation(_ fleet: Fleet) async throws(OperationError) -> (AgentPB.Operation, FleetCommand, Fleet) {
        let operation = try await fleet.lastOperation(words.first)
        guard operation.state == "open" else {
            throw OperationError(code: 3, text: "operation \(operation.id) has ended: \(operation.state)")
        }
        try await confirmIfUncorroborated(operation, fleet)
        guard !operation.inventory.isEmpty, operation.inventory != fleet.text else { return (operation, self, fleet) }
        // Later changes to the file have to wait for the next `apply`.
        let inventory: Inventory
        do throws(InventoryFile.Failure) {
            inventory = try InventoryFile.parse(Array(operation.inventory.utf8), "the inventory of \(operation.id)").inventory
        } catch { throw OperationError(code: 3, text: error.description) }
        fleet.events.log(
            "\(operation.id) was started with an inventory that differs from \(file.path); using the original inventory, except "
                + "for its hooks")
        let theirs = InventoryFile(path: file.path, inventory: inventory, warnings: [])
        let command = FleetCommand(name: name, words: words, values: values, file: theirs)
        return (operation, command, try Fleet(fleet, theirs, operation.inventory, command.directory))
    }

    /// An operation is recorded on every host that answers before its first step. A record that only one host has may be made up,
    /// and resuming or undoing it can stop the servers of the others and quarantine their data.
    private func confirmIfUncorroborated(_ operation: AgentPB.Operation, _ fleet: Fleet) async throws(OperationError) {
        let seen = await fleet.agents.observe(inventory.hosts.map(\.name), fleet.cluster)
        let corroborating = seen.filter { _, agent in
            guard let other = agent.operation else { return false }
            return other.state == "open" && other.id == operation.id && other.kind == operation.kind
                && other.arguments == operation.arguments && other.inventory == operation.inventory
        }
        let atRisk = seen.filter { corroborating[$0.key] == nil && ($0.value.hasData || ($0.value.unit?.mainProcess ?? 0) > 0) }.keys
            .sorted()
        guard corroborating.count < 2, !atRisk.isEmpty else { return }
        try confirm(
            "Only \(corroborating.keys.first ?? "one host") has a record of the open operation \(operation.id): "
                + ([operation.kind] + operation.arguments).joined(separator: " ")
                + "\nActing on it may stop the servers and quarantine the data of \(atRisk.joined(separator: ", ")). Continue "
                + "only if you know who started it.\n")
    }

    fileprivate func resumeOperation(_ operation: AgentPB.Operation, _ fleet: Fleet) async throws(OperationError) -> Int32 {
        let recorded = operation.arguments
        guard ApplyProcedure.kinds.contains(operation.kind) else {
            guard !values.bool("dry-run") else {
                throw OperationError(code: 2, text: "--dry-run is not supported when resuming a \(operation.kind) operation")
            }
            let overrides = try overrides()
            let arguments = overrides.checks.isEmpty ? recorded : recorded.words + overrides.arguments
            guard let procedure = ProcedureRegistry.procedure(operation.kind, recorded: arguments) else {
                return try await fleet.abortOperation(operation)
            }
            try await fleet.run(procedure, resuming: operation)
            return 0
        }
        var desired = try desiredState(operation.kind == "members" ? recorded.words : nil)
        if desired.overrides.checks.isEmpty { desired.overrides = SafetyCheckOverrides(recorded: recorded) }
        desired.attestedDead.formUnion(recorded.compactMap { $0.hasPrefix("--attest-dead=") ? String($0.dropFirst(14)) : nil })
        desired.rebuilds = ChangePlan.DesiredState.rebuilds(recorded: recorded)
        desired.acceptsAnyCount = desired.acceptsAnyCount || recorded.contains("--accept-even")
        return try await applyChange(ApplyProcedure(desired, operation.kind, recorded.words, resuming: operation), fleet)
    }
}

extension Fleet {
    fileprivate func abortOperation(_ operation: AgentPB.Operation) async throws(OperationError) -> Int32 {
        let procedure = ProcedureRegistry.procedure(operation.kind, recorded: operation.arguments)
        let lock = try await acquireLock(operation.kind, operation.arguments, resuming: operation, without: procedure?.absent ?? [])
        try await procedure?.rollBack(self, lock)
        if ApplyProcedure.kinds.contains(operation.kind) {
            let ledger = await observe().ledger
            if ledger?.state == .active {
                try await membership.removeLearners(lock)
            } else if ledger != nil {
                try await bootstrapper.rollBack(lock)
            }
        }
        await releaseLock(lock, "aborted", "by \(lock.operation.owner)", isAborted: true)
        events.log("operation \(operation.id) was aborted")
        return 0
    }
}
