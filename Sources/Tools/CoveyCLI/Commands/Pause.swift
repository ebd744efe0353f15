// `covey op pause` and `covey op unpause`: refuse or allow operations, through the cluster record.

import Advice
import CLI
import IO
import Inventory
import Operations
import Rules

extension Subcommand {
    static let pause = Subcommand.onCluster(
        Command(
            "pause", CommonOptions.inventory, "refuse all operations until `covey op unpause`",
            options: CommonOptions.standard + [Option("reason", .text, "The reason that is shown when an operation is refused.")])
    ) { command, session throws(OperationError) in
        let given = command.values.text("reason")
        let reason = given.isEmpty ? "by \(session.identity.owner)" : given
        let view = await session.reader.observe(.full)
        // A pause interrupts the agents' maintenance, except for a reboot, which can no longer be stopped.
        let interrupts = view.record?.openOperation?.maintenance?.isReboot == false
        try await session.coordinator.run(RecordUpdate(["pause"], isEmergency: interrupts) { $0.pauseReason = reason }, view: view)
        session.console.log("operations are paused; to allow them again: \(Remedy.unpause.command(file: command.file.path))")
        return 0
    }

    static let unpause = Subcommand.onCluster(
        Command("unpause", CommonOptions.inventory, "allow operations again", options: CommonOptions.standard)
    ) {
        _, session throws(OperationError) in
        try await session.coordinator.run(RecordUpdate(["resume"]) { $0.pauseReason = "" })
        session.console.log("operations are allowed again")
        return 0
    }
}
