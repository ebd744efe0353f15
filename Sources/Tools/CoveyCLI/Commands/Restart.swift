// `covey restart`.

import CLI
import IO
import Operations

extension Subcommand {
    static let restart = Subcommand.onCluster(
        Command(
            "restart", "[HOST]", "restart the members one by one, the leader last",
            options: CommonOptions.standard + CommonOptions.overrides + [CommonOptions.soak, CommonOptions.yes])
    ) { command, session throws(OperationError) in

        try await session.coordinator.run(RollingRestart(only: command.words.first, try command.overrides()))
        return 0
    }
}
