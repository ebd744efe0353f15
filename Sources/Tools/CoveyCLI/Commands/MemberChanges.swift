// `covey member add`, `remove` and `replace`: change the voters beyond what the inventory says, or before it says so.

import AgentAPI
import CLI
import Operations

extension Verb {
    static let addMembers = Verb.onFleet(
        Command(
            "add", "HOST...", "add members, first as learners and then, when they have caught up, as voters",
            options: Options.usual + Options.membership)
    ) { command, fleet throws(FleetFailure) in try await command.changeMembers(fleet, adding: command.words) }

    static let removeMembers = Verb.onFleet(
        Command("remove", "HOST...", "remove members. Their data is quarantined, not deleted", options: Options.usual + Options.leaving)
    ) { command, fleet throws(FleetFailure) in try await command.changeMembers(fleet, removing: command.words) }

    static let replaceMember = Verb.onFleet(
        Command("replace", "OLD NEW", "replace a member, alive or dead, with another host", options: Options.usual + Options.membership)
    ) { command, fleet throws(FleetFailure) in
        let words = command.words
        guard words.count == 2 else { throw FleetFailure(code: 2, text: "specify two hosts: OLD NEW") }
        return try await command.changeMembers(fleet, adding: [words[1]], removing: [words[0]])
    }
}

extension FleetCommand {
    func changeMembers(_ fleet: Fleet, adding: [String] = [], removing: [String] = []) async throws(FleetFailure) -> Int32 {
        guard !adding.isEmpty || !removing.isEmpty else { throw FleetFailure(code: 2, text: "specify at least one host") }
        for name in adding + removing { _ = try fleet.host(name) }
        let ledger = try await fleet.look().activeLedger()
        let current = ledger.members.map(\.name)
        let voters = (current.filter { !removing.contains($0) } + adding.filter { !current.contains($0) }).sorted()
        let code = try await carryOut(ClusterChange(try wish(voters), "members", voters), fleet)
        if code == 0 && !values.bool("dry-run") && voters != inventory.voters.map(\.name).sorted() {
            fleet.events.tell(
                "update \(file.path) to match: set role voter for \(voters.joined(separator: ", ")), and role spare for the other hosts"
            )
        }
        return code
    }
}
