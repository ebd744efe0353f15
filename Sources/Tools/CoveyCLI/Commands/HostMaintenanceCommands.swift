// `covey host drain` and `covey host reboot`.

import Advice
import AgentProtocol
import CLI
import IO
import Operations
import Rules

extension Subcommand {
    static let drainHost = Subcommand.onCluster(
        Command(
            "drain", "NAME", "move the leadership away and stop a member, for work on its host",
            description: "The member is not replaced automatically, and stays stopped after a reboot. `covey apply` starts it again.",
            options: CommonOptions.standard + CommonOptions.overrides + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        guard let name = command.words.first else { throw OperationError(.usage, text: "specify the host to drain") }
        try await session.coordinator.run(HostDrain([name], OperationOptions(command.overrides())))
        session.console.log("\(name) is drained; to bring it back: \(Remedy.apply.command(file: command.file.path))")
        return 0
    }

    static let rebootHost = Subcommand.onCluster(
        Command(
            "reboot", "NAME", "reboot a member's host if the quorum allows it, and wait until it is back",
            options: CommonOptions.standard + CommonOptions.overrides + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        guard let name = command.words.first else { throw OperationError(.usage, text: "specify the host to reboot") }
        let view = await session.reader.observe(.full)
        try await session.coordinator.run(HostReboot(name, view, command.overrides()), view: view)
        return 0
    }
}
