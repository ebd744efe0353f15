// `covey op resume` and `covey op abort`: continue the open operation of the verified cluster record, or give it up.

import CLI
import IO
import Operations

extension Subcommand {
    static let resumeOperation = Subcommand.onCluster(
        Command(
            "resume", "[ID]", "resume an interrupted operation",
            description: "The operation continues with the inventory and the options that it was started with, including --soak.",
            options: CommonOptions.standard + CommonOptions.overrides + [
                CommonOptions.catchUpTimeout, CommonOptions.soak, CommonOptions.yes,
            ])
    ) { command, session throws(OperationError) in
        let soak = command.values.isSet("soak") ? session.coordinator.environment.soak : nil
        try await session.coordinator.resume(
            command.words.first, overrides: try command.overrides(), soak: soak, among: ProcedureRegistry.all)
        command.writeKitIfCreated(session)
        EvictionChecklist(session).printAfterResume()
        return 0
    }

    static let abortOperation = Subcommand.onCluster(
        Command(
            "abort", "[ID]", "abort an operation, and roll back what can be rolled back",
            options: CommonOptions.standard + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        try await session.coordinator.abort(command.words.first, among: ProcedureRegistry.all)
        return 0
    }
}
