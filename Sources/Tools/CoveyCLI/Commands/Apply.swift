// `covey apply`: creates the cluster, or changes it to match the inventory.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let apply = Subcommand.onFleet(
        Command(
            "apply", CommonOptions.inventory, "create the cluster, or change it to match the inventory",
            description: """
                Shows the plan, locks the cluster, and executes the plan step by step. Anything that already matches is left alone.
                Members whose settings have changed are restarted one by one, the leader last. Manual changes on a host are shown and
                reverted; put host-specific settings in /etc/covey/NAME/server.d/*.yaml on that host.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.membership + [
                CommonOptions.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
                Option("rebuild", .list, "Reinstalled hosts whose members should resync all data from the others."),
            ])
    ) { command, fleet throws(OperationError) in
        try await command.applyChange(ApplyProcedure(try command.desiredState(), "apply"), fleet)
    }
}
