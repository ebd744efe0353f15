// `covey apply`: creates the cluster, or changes it to match the inventory.

import CLI
import Operations

extension Verb {
    static let apply = Verb.onFleet(
        Command(
            "apply", Options.inventory, "create the cluster, or change it to match the inventory",
            description: """
                Shows the plan, claims the cluster, and carries out the plan step by step. Whatever already matches is left alone.
                Members whose settings have changed are restarted one by one, the leader last. Changes that somebody made by hand on a
                host are shown and undone; settings that should stay on one host belong in /etc/covey/NAME/server.d/*.yaml there.
                Exit codes: 0 done, 1 failed and everything was undone, 3 refused and nothing changed, 4 stopped midway, 5 another
                operation holds the cluster.
                """,
            options: Options.usual + Options.membership + [
                Options.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
                Option("rebuild", .list, "Hosts that were reinstalled: their members fetch all data from the others."),
            ])
    ) { command, fleet throws(FleetFailure) in
        try await command.carryOut(ClusterChange(try command.wish(), "apply"), fleet)
    }
}
