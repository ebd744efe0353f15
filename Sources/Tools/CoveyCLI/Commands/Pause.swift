// `covey pause` and `covey resume`: refuse or allow operations, on every host that answers.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let pause = Subcommand.onFleet(
        Command(
            "pause", CommonOptions.inventory, "refuse all operations until `covey resume`",
            options: CommonOptions.standard + [Option("reason", .text, "The reason that is shown when an operation is refused.")])
    ) { command, fleet throws(OperationError) in
        try await fleet.withLock("pause", []) { lock throws(OperationError) in
            try await fleet.control(lock, lock.hosts, [.pause], reason: command.values.text("reason"))
        }
        return 0
    }

    static let resume = Subcommand.onFleet(
        Command("resume", CommonOptions.inventory, "allow operations again", options: CommonOptions.standard)
    ) {
        _, fleet throws(OperationError) in
        try await fleet.withLock("resume", []) { lock throws(OperationError) in try await fleet.control(lock, lock.hosts, [.resume]) }
        return 0
    }
}
