// `covey apply`: creates the cluster, or changes it to match the inventory.

import AgentAPI
import CLI
import Operations

extension Verb {
    static let apply = Verb.onFleet(
        Command(
            "apply", Options.inventory, "create the cluster, or change it to match the inventory",
            description: """
                Shows the plan, locks the cluster, and executes the plan step by step. Anything that already matches is left alone.
                Members whose settings have changed are restarted one by one, the leader last. Manual changes on a host are shown and
                reverted; put host-specific settings in /etc/covey/NAME/server.d/*.yaml on that host.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: Options.usual + Options.membership + [
                Options.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
                Option("rebuild", .list, "Reinstalled hosts whose members should resync all data from the others."),
            ])
    ) { command, fleet throws(FleetFailure) in
        try await command.carryOut(ClusterChange(try command.wish(), "apply"), fleet)
    }
}
