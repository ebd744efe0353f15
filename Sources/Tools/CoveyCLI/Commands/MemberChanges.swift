// `covey member add`, `remove` and `replace`: change the voters beyond what the inventory says, or before it says so.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let addMembers = Subcommand.onFleet(
        Command(
            "add", "HOST...", "add members, first as learners and then, when they have caught up, as voters",
            options: CommonOptions.standard + CommonOptions.membership)
    ) { command, fleet throws(OperationError) in try await command.changeMembers(fleet, adding: command.words) }

    static let removeMembers = Subcommand.onFleet(
        Command(
            "remove", "HOST...", "remove members. Their data is quarantined, not deleted",
            options: CommonOptions.standard + CommonOptions.memberRemoval)
    ) { command, fleet throws(OperationError) in try await command.changeMembers(fleet, removing: command.words) }

    static let replaceMember = Subcommand.onFleet(
        Command(
            "replace", "OLD NEW", "replace a member, alive or dead, with another host",
            options: CommonOptions.standard + CommonOptions.membership)
    ) { command, fleet throws(OperationError) in
        let words = command.words
        guard words.count == 2 else { throw OperationError(code: 2, text: "specify two hosts: OLD NEW") }
        return try await command.changeMembers(fleet, adding: [words[1]], removing: [words[0]])
    }
}

extension FleetCommand {
    func changeMembers(_ fleet: Fleet, adding: [String] = [], removing: [String] = []) async throws(OperationError) -> Int32 {
        guard !adding.isEmpty || !removing.isEmpty else { throw OperationError(code: 2, text: "specify at least one host") }
        for name in adding + removing { _ = try fleet.host(name) }
        let ledger = try await fleet.observe().activeLedger()
        let current = ledger.members.map(\.name)
        let voters = (current.filter { !removing.contains($0) } + adding.filter { !current.contains($0) }).sorted()
        let code = try await applyChange(ApplyProcedure(try desiredState(voters), "members", voters), fleet)
        if code == 0 && !values.bool("dry-run") && voters != inventory.voters.map(\.name).sorted() {
            fleet.events.log(
                "update \(file.path) to match: set role voter for \(voters.joined(separator: ", ")), and role spare for the other hosts"
            )
        }
        return code
    }
}
