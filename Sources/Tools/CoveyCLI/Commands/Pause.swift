// `covey pause` and `covey resume`: refuse or allow operations, on every host that answers.

import AgentAPI
import CLI
import Operations

extension Verb {
    static let pause = Verb.onFleet(
        Command(
            "pause", Options.inventory, "refuse all operations until `covey resume`",
            options: Options.usual + [Option("reason", .text, "The reason that is shown when an operation is refused.")])
    ) { command, fleet throws(FleetFailure) in
        try await fleet.hold("pause", []) { held throws(FleetFailure) in
            try await fleet.control(held, held.hosts, [.pause], reason: command.values.text("reason"))
        }
        return 0
    }

    static let resume = Verb.onFleet(Command("resume", Options.inventory, "allow operations again", options: Options.usual)) {
        _, fleet throws(FleetFailure) in
        try await fleet.hold("resume", []) { held throws(FleetFailure) in try await fleet.control(held, held.hosts, [.resume]) }
        return 0
    }
}
