// `covey apply`: creates the cluster, or changes it to match the inventory.

import AgentAPI
import AgentProtocol
import CLI
import ClusterIO
import Inventory
import Operations
import Planner

extension Subcommand {
    static let apply = Subcommand.onCluster(
        Command(
            "apply", CommonOptions.inventory, "create the cluster, or change it to match the inventory",
            description: """
                Shows the plan, locks the cluster, and executes the plan step by step. Anything that already matches is left alone.
                A plan that removes a member, stops the quorum or quarantines data needs confirmation, or --yes.
                Members whose settings have changed are restarted one by one, the leader last. Manual changes on a host are shown and
                reverted; put host-specific settings in /etc/covey/NAME/server.d/*.yaml on that host.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.membership + [
                CommonOptions.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
            ])
    ) { command, session throws(OperationError) in try await command.apply(session) }
}

extension ClusterCommand {
    /// Plans and executes the changes with the command's options, and returns the exit code.
    func apply(_ session: OperatorSession, adding: [String] = [], removing: [String] = [], rebuilding: [String] = [])
        async throws(OperationError) -> Int32
    {
        var options = ApplyProcedure.Options()
        (options.adding, options.removing, options.rebuilding) = (adding, removing, rebuilding)
        (options.overrides, options.acceptsEvenCount, options.isDryRun) = (try overrides(), flag("accept-even"), flag("dry-run"))
        let timeline = session.reader.record?.activeMembership?.token
        switch try await ApplyProcedure.run(session.coordinator, options) {
        case .upToDate: return 0
        case .cannotRepair: return 3
        case .wouldChange: return flag("detailed-exitcode") ? 10 : 0
        case .changed:
            if session.reader.record?.activeMembership?.token != timeline { writeKitIfCreated(session) }
            return 0
        }
    }

    /// Writes the recovery kit if the operation that has just ended bootstrapped or adopted the cluster.
    func writeKitIfCreated(_ session: OperatorSession) {
        guard let record = session.reader.record, let operation = record.operation, let membership = record.activeMembership,
            [ApplyProcedure.kind, AdoptionProcedure.kind].contains(operation.kind), membership.bootstrapped >= operation.began
        else { return }
        RecoveryKit.writeAfterBootstrap(self, session)
    }
}
