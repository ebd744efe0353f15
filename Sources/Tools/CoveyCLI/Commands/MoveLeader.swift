// `covey member move-leader`.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let moveLeader = Subcommand.onFleet(
        Command(
            "move-leader", CommonOptions.inventory, "transfer leadership to another voter",
            options: CommonOptions.standard + CommonOptions.overrides + [
                Option("to", .text, "The new leader. Default: the most up-to-date healthy voter.")
            ])
    ) { command, fleet throws(OperationError) in
        let overrides = try command.overrides()
        let view = await fleet.observe()
        let to = command.values.text("to")
        guard let target = try fleet.leadership.successor(to, try view.activeLedger(), view) else {
            fleet.events.log("\(to) is already the leader")
            return 0
        }
        try await fleet.run(MoveLeaderProcedure(to: target, overrides))
        return 0
    }
}
