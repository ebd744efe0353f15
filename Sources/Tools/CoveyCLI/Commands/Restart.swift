// `covey restart`.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let restart = Subcommand.onFleet(
        Command(
            "restart", "[HOST]", "restart the members one by one, the leader last",
            options: CommonOptions.standard + CommonOptions.overrides + [CommonOptions.soak])
    ) { command, fleet throws(OperationError) in
        if let name = command.words.first { _ = try fleet.host(name) }
        try await fleet.run(RollingRestart(only: command.words.first, try command.overrides()))
        return 0
    }
}
