// `covey restart`.

import AgentAPI
import CLI
import Operations

extension Verb {
    static let restart = Verb.onFleet(
        Command(
            "restart", "[HOST]", "restart the members one by one, the leader last",
            options: Options.usual + Options.overrides + [Options.soak])
    ) { command, fleet throws(FleetFailure) in
        if let name = command.words.first { _ = try fleet.host(name) }
        try await fleet.carryOut(RollingRestart(only: command.words.first, try command.overrides()))
        return 0
    }
}
