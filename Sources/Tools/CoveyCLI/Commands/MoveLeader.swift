// `covey member move-leader`.

import AgentAPI
import CLI
import Operations

extension Verb {
    static let moveLeader = Verb.onFleet(
        Command(
            "move-leader", Options.inventory, "transfer leadership to another voter",
            options: Options.usual + Options.overrides + [
                Option("to", .text, "The new leader. Default: the most up-to-date healthy voter.")
            ])
    ) { command, fleet throws(FleetFailure) in
        let overrides = try command.overrides()
        let view = await fleet.look()
        let to = command.values.text("to")
        guard let target = try fleet.leadership.successor(to, try view.activeLedger(), view) else {
            fleet.events.tell("\(to) is already the leader")
            return 0
        }
        try await fleet.carryOut(LeaderMove(to: target, overrides))
        return 0
    }
}
