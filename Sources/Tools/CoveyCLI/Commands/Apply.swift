// `covey apply`: creates the cluster, or changes it to match the inventory.

import Advice
import AgentProtocol
import CLI
import IO
import Inventory
import JSON
import Linux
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
                A plan that removes a member, stops the quorum, quarantines data or undoes recent changes needs confirmation, or --yes.
                Members whose settings have changed are restarted one by one, the leader last. Manual changes on a host are shown and
                reverted; put host-specific settings in /etc/covey/NAME/server.d/*.yaml on that host.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.membership + [
                CommonOptions.soak, Option("detailed-exitcode", .bool, "With --dry-run: exit code 10 when there is something to do."),
                HostInstaller.option, Option("skip-preflight", .bool, "Use new hosts even if they fail `covey host preflight`."),
                Option(
                    "successor", .bool, "With a recovery kit: confirm that the cluster is dead, and give an empty one its identity."),
                Option("save-plan", .text, "Like --dry-run, and write the plan to this file."),
                Option("plan", .text, "Execute the plan in this file without a prompt, or refuse if it is no longer the same."),
            ]),
        unusedOptions: [.conflicts("plan", "save-plan", "dry-run", "binary")]
    ) { $0.apply() }
}

extension ClusterCommand {
    /// Sets up the new hosts, and then changes the cluster. Returns the exit code.
    func apply(adding: [String] = [], removing: [String] = []) -> Int32 {
        reportingFailureSync { () throws(OperationError) in
            _ = try overrides()
            // A saved plan covers only hosts that have agents.
            let setsUpHosts = try [planFile("plan"), planFile("save-plan")] == [nil, nil]
            do {
                if setsUpHosts, try setUpNewHosts(adding: adding, removing: removing) { return flag("detailed-exitcode") ? 10 : 0 }
            } catch { throw OperationError(error) }
            return try reloaded().run { command, session throws(OperationError) in
                try await command.checkHostsOfNewCluster(session)
                if !command.flag("skip-preflight") {
                    try await ClusterPreflight(file: command.file).checkNewSpares(session, except: adding)
                }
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
        options.overrides = try overrides()
        options.acceptsEvenCount = flag("accept-even")
        options.isDryRun = isDryRun || self.isDryRun
        if let path = try planFile("plan") { options.approved = try SavedPlan(reading: path) }
        if let path = try planFile("save-plan") { options.save = { plan throws(OperationError) in try plan.write(to: path) } }
        if flag("successor"), session.reader.record == nil {
            try RestoreIdentity(self, [], stored: nil).checkMayContinue(try uid, watchingTargets: false)
            try OutdatedKitCheck.checkInventory(self, stored: nil)
        }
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

    /// A script's unset variable must not turn either option into a plain `covey apply`.
    private func planFile(_ option: String) throws(OperationError) -> String? {
        guard values.option(option) != nil, values.isSet(option) else { return nil }
        guard !values.text(option).isEmpty else { throw OperationError(.usage, text: "--\(option) needs the name of a file") }
        return values.text(option)
    }

    /// Writes the recovery kit if the operation that has just ended bootstrapped or adopted the cluster.
    func writeKitIfCreated(_ session: OperatorSession) {
        guard let record = session.reader.record, record.activeMembership != nil, record.operation?.hasCreatedCluster == true else {
            return
        }
        RecoveryKit.writeAfterBootstrap(self, session)
    }
}

extension SavedPlan {
    fileprivate init(reading path: String) throws(OperationError) {
        let json: JSONValue
        do { json = try JSONValue(parsing: FileSystem.read(path)) } catch { throw OperationError(.usage, text: "\(path): \(error)") }
        guard let plan = SavedPlan(json) else { throw OperationError(.usage, text: "\(path) was not written by \(Remedy.savePlan)") }
        self = plan
    }

    fileprivate func write(to path: String) throws(OperationError) {
        if FileSystem.mayExist(path), (try? SavedPlan(reading: path)) == nil {
            throw OperationError(.refused, text: "\(path) exists, and is not a saved plan, so it is not overwritten")
        }
        do { try FileSystem.write(Array((json.text() + "\n").utf8), to: path, mode: 0o644) } catch { throw OperationError(error) }
    }
}
