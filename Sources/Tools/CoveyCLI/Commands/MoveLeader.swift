// `covey member move-leader`.

import CLI
import IO
import Operations

extension Subcommand {
    static let moveLeader = Subcommand.onCluster(
        Command(
            "move-leader", CommonOptions.inventory, "transfer leadership to another voter",
            options: CommonOptions.standard + CommonOptions.overrides + [
                CommonOptions.yes,
                Option("to", .text, "The new leader. Default: the most up-to-date healthy voter."),
            ])
    ) { command, session throws(OperationError) in
        let overrides = try command.overrides()
        let view = await session.reader.observe(.full)
        let to = command.values.text("to")
        guard let target = try MoveLeaderProcedure.successor(to, try session.membership(view), view) else {
            session.console.log("\(to) is already the leader")
            return 0
        }
        try await session.coordinator.run(MoveLeaderProcedure(to: target, overrides), view: view)
        return 0
    }
}
