// `covey migrate`: changes a cluster from etcd to Covey, or back. `EngineMigration` does the work.

import AgentAPI
import CLI
import Inventory
import Operations
import Planner

extension Subcommand {
    static let migrate = Subcommand.onFleet(
        Command(
            "migrate", CommonOptions.inventory, "migrate a cluster's members from etcd to Covey, or back",
            description: """
                Migrates the members one by one, the leader last. Each is stopped, has its data converted in place, and is restarted
                as the same member, with the same addresses and certificates. Its data must match the other members' before the next
                one is migrated. A member that does not start with the new engine is reverted.
                The old data is kept next to the new data. The inventory's `engine` setting is updated.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.overrides + [
                Option("to", .text, "Engine to migrate to: covey or etcd.", choices: ["covey", "etcd"]),
                Option("dry-run", .bool, "Show what would be done on each host, and change nothing."),
                CommonOptions.soak,
            ])
    ) { command, fleet throws(OperationError) in
        let engine = command.values.text("to")
        guard engine == "covey" || engine == "etcd" else {
            throw OperationError(code: 2, text: "specify the engine to migrate to: --to covey, or --to etcd")
        }
        let (file, text) = try command.file.with(engine: engine, fleet.text)
        let wanted = try Fleet(fleet, file, text)
        let plan = try await MigrationPlan(wanted, from: fleet)
        TerminalOutput.data(plan.text)
        guard !plan.isDone, !command.values.bool("dry-run") else { return 0 }
        try await wanted.run(EngineMigration(to: engine, try command.overrides()))
        wanted.events.log("to revert: covey migrate --to \(engine == "covey" ? "etcd" : "covey")")
        return 0
    }
}

/// Describes what would be done on each host. Throws when the migration is not possible.
private struct MigrationPlan {
    private(set) var text = ""
    private(set) var isDone = false

    init(_ fleet: Fleet, from before: Fleet) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        let engine = fleet.inventory.engine.name
        let behind = EngineMigrator.pendingMembers(ledger, view, fleet.inventory)
        if behind.isEmpty {
            isDone = true
            text = "Nothing to do: every member runs \(engine).\n"
            return
        }
        try before.inventory.refuseToStop(ledger.members.map(\.name))
        try Self.requireNoOtherChange(fleet, ledger, view)
        let fit = try await Self.fit(fleet, ledger)
        if let obstacle = fit.obstacle { throw OperationError(code: 3, text: "ENGINE: \(obstacle)\nNothing was changed.") }
        var list = TableOutput(["HOST", "NOW", "THEN", "ACTION"])
        let hosts = fleet.inventory.hosts.filter(ledger.has)
        let leader = hosts.first { view.members[$0.name]?.facts?.isLeader == true }?.name
        for host in hosts.filter({ $0.name != leader }) + hosts.filter({ $0.name == leader }) {
            let version = view.members[host.name]?.facts?.version ?? "down"
            let now = "\(view.agents[host.name]?.engine ?? "not known") \(version)"
            let size = ByteSizeFormatter.format(UInt64(clamping: view.members[host.name]?.facts?.storeBytes ?? 0))
            let what = "stop, convert \(size) of data in \(fleet.inventory.dataDirectory), start as the same member"
            let transfer = host.name == leader && hosts.count > 1 ? "transfer leadership, " : ""
            list.add([host.name, now, engine, behind.contains(host.name) ? transfer + what : "nothing"], nil)
        }
        text = list.text
        if hosts.count == 1 { text += "The cluster has only one member, so it is unavailable while the data is converted.\n" }
        if hosts.count == 2 {
            text += "The cluster needs both of its members for quorum, so writes are unavailable while each one is converted.\n"
        }
        for note in fit.notes { text += "After the migration, \(note)\n" }
    }

    /// Refuses when the inventory changes more than the engine, so that `covey apply` can show those changes first.
    private static func requireNoOtherChange(_ fleet: Fleet, _ ledger: Ledger, _ view: Fleet.Observation) throws(OperationError) {
        let other = fleet.inventory.engine.name == "covey" ? "etcd" : "covey"
        let known = [fleet.inventory.digest.hex, try fleet.file.with(engine: other, fleet.text).0.inventory.digest.hex]
        let strange = ledger.members.map(\.name).filter { name in
            view.agents[name].map { !known.contains($0.inventoryDigest) } == true
        }
        guard let first = strange.first else { return }
        throw OperationError(
            code: 3,
            text: "\(fleet.file.path) changes more than the engine: it differs from the inventory on \(first).\nFirst apply the "
                + "other changes with the current engine: covey apply. Nothing was changed.")
    }

    private static func fit(_ fleet: Fleet, _ ledger: Ledger) async throws(OperationError) -> EngineMigrationCheck {
        let cluster = await fleet.engines.clusterVersion()
        guard fleet.inventory.engine.binary != nil else { return .toCovey(cluster) }
        guard let path = fleet.inventory.installedBinary else { return EngineMigrationCheck() }
        var etcdVersions: [String: String] = [:]
        for member in ledger.members { etcdVersions[member.name] = try await fleet.describe(member.name).facts.engineVersion }
        return .toEtcd(cluster, etcdVersions, path: path)
    }
}
