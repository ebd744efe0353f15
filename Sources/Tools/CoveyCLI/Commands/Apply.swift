// `covey apply`: creates the cluster, or changes it to match the inventory.

import AgentProtocol
import CLI
import IO
import Inventory
import Operations
import Rules

extension Subcommand {
    static let apply = Subcommand.onInventory(
        Command(
            "apply", CommonOptions.inventory, "create the cluster, or change it to match the inventory",
            description: """
                Hosts without an agent are first installed and enrolled over SSH (spec.ssh), and a new cluster's hosts must pass
                `covey host preflight`. The command can be run again after any failure.
                Shows the plan, locks the cluster, and executes the plan step by step. Anything that already matches is left alone.
                A plan that removes a member, stops the quorum or quarantines data needs confirmation, or --yes.
                Members whose settings have changed are restarted one by one, the leader last. Manual changes on a host are shown and
                reverted; put host-specific settings in /etc/covey/NAME/server.d/*.yaml on that host.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.membership + [
                CommonOptions.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
                HostInstaller.option, Option("skip-preflight", .bool, "Create the cluster even if its hosts fail `covey host preflight`."),
            ])
    ) { $0.apply() }
}

extension ClusterCommand {
    /// Sets up the new hosts, and then changes the cluster. Returns the exit code.
    func apply(adding: [String] = [], removing: [String] = []) -> Int32 {
        reportingFailureSync { () throws(OperationError) in
            _ = try overrides()
            do { if try setUpNewHosts(adding: adding, removing: removing) { return flag("detailed-exitcode") ? 10 : 0 } } catch {
                throw OperationError(error)
            }
            return try reloaded().run { command, session throws(OperationError) in
                try await command.checkHostsOfNewCluster(session)
                return try await command.apply(session, adding: adding, removing: removing)
            }
        }
    }

    private func checkHostsOfNewCluster(_ session: OperatorSession) async throws(OperationError) {
        guard inventory.supervisor == .systemd, session.reader.record == nil, !flag("skip-preflight") else { return }
        let view = await session.reader.observe(.hosts)
        // The planner explains an unreachable or used host better.
        guard view.record == nil, inventory.voters.allSatisfy({ view.agents[$0.name]?.isProvenEmpty == true }) else { return }
        session.console.log("checking disks, ports and clocks")
        let checks = await ClusterPreflight(file: file).run(session, view)
        let found = checks.filter { host, _ in !inventory.hosts.contains { $0.name == host && $0.role != .voter } }
        session.console.show(found.summary)
        guard found.contains(where: { $0.check.verdict == .fail }) else { return }
        throw OperationError(
            .refused, text: "the hosts failed the checks above, so no cluster was created. Fix that, or add --skip-preflight")
    }

    /// Plans and executes the changes with the command's options, and returns the exit code.
    func apply(
        _ session: OperatorSession, adding: [String] = [], removing: [String] = [], rebuilding: [String] = [], isDryRun: Bool = false
    )
        async throws(OperationError) -> Int32
    {
        var options = ApplyProcedure.Options()
        (options.adding, options.removing, options.rebuilding) = (adding, removing, rebuilding)
        (options.overrides, options.acceptsEvenCount, options.isDryRun) = (
            try overrides(), flag("accept-even"), isDryRun || flag("dry-run")
        )
        let timeline = session.reader.record?.activeMembership?.token
        switch try await ApplyProcedure.run(session.coordinator, options) {
        case .upToDate: return 0
        case .cannotRepair: return CommandFailure.exitCode(.refused)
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
