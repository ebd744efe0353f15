// `covey migrate`: changes a cluster from etcd to Covey, or back. `EngineMigration` does the work.

import Advice
import CLI
import IO
import Inventory
import Operations
import Rules

extension Subcommand {
    static let migrate = Subcommand.onCluster(
        Command(
            "migrate", CommonOptions.inventory, "migrate a cluster's members from etcd to Covey, or back",
            description: """
                Migrates the members one by one, the leader last. Each is stopped, has its data converted in place, and is restarted
                as the same member, with the same addresses and certificates. Its data must match the other members' before the next
                one is migrated. A member that does not start with the new engine is reverted, and so is one that refuses a
                client's certificate during --soak.
                Members that still run under their own units are first inspected over SSH, as by `covey adopt`.
                The old data is kept next to the new data. The cluster remembers its engine, so the inventory needs no edit.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.overrides + [
                Option("to", .text, "Engine to migrate to: covey or etcd.", choices: ["covey", "etcd"]),
                Option("dry-run", .bool, "Show what would be done on each host, and change nothing."),
                Option(
                    "remote-shell", .text, "Command to use instead of ssh to reach a host. HOST in it is replaced by the member's name."),
                Option("skip-inspection", .bool, "Do not check that the inventory still describes the members' own units."),
                CommonOptions.soak, CommonOptions.yes,
            ])
    ) { command, session throws(OperationError) in
        let engine = command.values.text("to")
        guard engine == "covey" || engine == "etcd" else {
            throw OperationError(.usage, text: "specify the engine to migrate to: --to covey, or --to etcd")
        }
        let view = await session.reader.observe(.full)
        let plan = try await MigrationPlan(to: engine, session, view)
        let isInspected = engine == "covey" && !plan.isDone && !command.values.bool("skip-inspection")
        let remarks = isInspected ? try await AdoptedUnitComparison.remarks(session, view) : []
        TerminalOutput.data(plan.text + remarks.map { "- \($0)\n" }.joined())
        guard !plan.isDone, !command.values.bool("dry-run") else { return 0 }
        try await session.coordinator.run(EngineMigration(to: engine, try command.overrides()))
        // The members raise the cluster version a moment after the last of them has been migrated.
        session.console.log(
            plan.isIrreversible ? "to revert, first install etcd 3.5 or later" : await MigrationPlan.wayBack(from: engine, session))
        return 0
    }
}

/// The units may have changed since the adoption, and a migration replaces their settings with the inventory's.
private enum AdoptedUnitComparison {
    /// Throws if the inventory no longer describes them.
    static func remarks(_ session: OperatorSession, _ view: ClusterView) async throws(OperationError) -> [String] {
        let file = session.command.file
        let inventory = try session.coordinator.checking { try session.coordinator.document.withEngine("etcd").inventory }
        let hosts = inventory.voters.filter { $0.unit != nil && view.agents[$0.name]?.engine == "etcd" }
        guard !hosts.isEmpty else { return [] }
        let ssh = SSHTransport(file, session.command.directory, remoteShell: session.command.values.text("remote-shell"))
        let listed = hosts.map { AdoptionDraft.Member(name: $0.name, peerURLs: [$0.peerURL], clientURLs: [$0.clientURL]) }
        let found = await runBlocking { listed.map { EtcdInspection($0, of: inventory.name, ssh) } }
        if let failed = found.map(\.member).first(where: { $0.process == nil }) {
            throw OperationError(
                .refused,
                text: "cannot check whether the settings of \(failed.name) have changed since the adoption: \(failed.problem)\n"
                    + "Provide SSH access (spec.ssh), or --remote-shell. If you know that they are the same, add --skip-inspection")
        }

        var draft = AdoptionDraft(inventory.name, found.map(\.member))
        draft.compare(with: inventory, at: file.path, hasAllMembers: false)
        let moved = found.flatMap { one in
            (draft.certificates[one.member.name] ?? [:]).sorted { $0.key < $1.key }.compactMap { name, path in
                one.links[name].flatMap { $0 == path ? nil : "\(one.member.name) now reads \(path) instead of \($0.reported)" }
            }
        }
        guard draft.refusals.isEmpty else {
            throw OperationError(
                .refused,
                text: "the members' settings have changed since the adoption:\n" + draft.refusals.map { "  \($0)\n" }.joined()
                    + "After a change of the inventory, run: \(Remedy.apply.command(file: file.path))")
        }
        guard moved.isEmpty else {
            throw OperationError(
                .refused,
                text: "the members' certificates have moved since the adoption:\n" + Set(moved).sorted().map { "  \($0)\n" }.joined()
                    + "Repeat the adoption with its original arguments: \(Remedy.adopt)")
        }
        return draft.remarks
    }
}

/// Describes what would be done on each host. Throws when the migration is not possible.
private struct MigrationPlan {
    private(set) var text = ""
    private(set) var isDone = false
    private(set) var isIrreversible = false

    init(to engine: String, _ session: OperatorSession, _ view: ClusterView) async throws(OperationError) {
        let (coordinator, ledger) = (session.coordinator, try session.membership(view))
        let wanted = try coordinator.checking { try coordinator.document.withEngine(engine).inventory }
        let behind = EngineMigration.pendingMembers(view, wanted)
        // A migration may have been given up after its last member, before the cluster has recorded the new engine.
        if behind.isEmpty, view.record?.inventory.inventory.engine.name == engine, !ledger.isMigrating {
            isDone = true
            text = "Nothing to do: every member runs \(engine).\n"
            return
        }
        try session.inventory.refuseToStop(ledger.members.map(\.name))
        try coordinator.checkFileIsCurrent(mayUndo: true)
        // A migration may need a larger quota, which `covey apply` cannot give to a cluster with both engines.
        let raisesQuota = wanted.quotaBytes > view.record?.inventory.inventory.quotaBytes ?? .max
        let mayRaiseQuota = raisesQuota && !view.membersOfOtherEngine(than: wanted).isEmpty
        try coordinator.checkFileChanges(only: ["spec.server.engine"] + (mayRaiseQuota ? ["spec.storage.quota"] : []), view)
        try coordinator.checking { try AdoptedCertificates.checkChange(of: view.record?.content, to: wanted, now: session.runtime.now) }
        try await MigrationGate(coordinator, view, to: wanted).check(behind.sorted())
        let fit = engine == "covey" ? try await Self.fit(wanted, session, ledger) : EngineMigrationCheck()
        if let obstacle = fit.obstacle { throw OperationError(.refused, text: "ENGINE: \(obstacle)") }
        isIrreversible = fit.isIrreversible
        var list = TableOutput(["HOST", "NOW", "THEN", "ACTION"])
        let hosts = session.inventory.hosts.filter(ledger.has)
        let leader = hosts.first { view.members[$0.name]?.facts?.isLeader == true }?.name
        for host in hosts.filter({ $0.name != leader }) + hosts.filter({ $0.name == leader }) {
            let version = view.members[host.name]?.facts?.version ?? "down"
            let now = "\(view.agents[host.name]?.engine ?? "not known") \(version)"
            let size = ByteSizeFormatter.format(UInt64(clamping: view.members[host.name]?.facts?.storeBytes ?? 0))
            let what = "stop, convert \(size) of data in \(session.inventory.dataDirectory), start as the same member"
            let transfer = host.name == leader && hosts.count > 1 ? "transfer leadership, " : ""
            list.add([host.name, now, engine, behind.contains(host.name) ? transfer + what : "nothing"], nil)
        }
        text = list.text
        if hosts.count == 1 { text += "The cluster has only one member, so it is unavailable while the data is converted.\n" }
        if hosts.count == 2 {
            text += "The cluster needs both of its members for quorum, so writes are unavailable while each one is converted.\n"
        }
        if engine == "covey", (wanted.dataDirectory + "/").hasPrefix(AdoptionDraft.packageDirectory + "/") {
            text += "! The data stays in its directory. On Debian, \(AdoptionDraft.purgeDanger); \(AdoptionDraft.purgeAdvice)\n"
        }
        if engine == "covey", view.record?.inventory.inventory.hasAdoptedUnits == true {
            text +=
                "! Settings of the units themselves, such as limits, address filters and ExecStartPre=, do not carry over. Repeat those "
                + "that you need first: systemctl edit covey-server@\(wanted.name)\n"
        }
        for note in fit.notes { text += "After the migration, \(note)\n" }
        if engine == "covey", !isIrreversible { text += "Afterwards, \(await Self.wayBack(from: engine, session))\n" }
    }

    /// Runs the checks of the opposite migration, so that it is offered only if it would work.
    static func wayBack(from engine: String, _ session: OperatorSession) async -> String {
        let other = engine == "covey" ? "etcd" : "covey"
        do throws(OperationError) {
            let wanted = try session.coordinator.checking { try session.coordinator.document.withEngine(other).inventory }
            let ledger = try session.membership(await session.reader.observe(.hosts))
            if let obstacle = try await fit(wanted, session, ledger).obstacle { return "this cannot be reverted as it is: \(obstacle)" }
        } catch { return "whether this can be reverted is unknown: \(error.text)" }
        return "to revert: \(Remedy.migrate(engine: other).command(file: session.coordinator.file))"
    }

    private static func fit(_ wanted: Inventory, _ session: OperatorSession, _ ledger: Ledger) async throws(OperationError)
        -> EngineMigrationCheck
    {
        let names = ledger.members.map(\.name)
        let cluster = await session.agents.clusterVersion(names)
        guard wanted.engine.binary != nil else { return .toCovey(cluster) }
        guard let path = wanted.installedBinary else { return EngineMigrationCheck() }
        var etcdVersions: [String: String] = [:]
        for name in names {
            etcdVersions[name] = try await session.agents.describe(name, binary: path, session.runtime).facts.engineVersion
        }
        return .toEtcd(cluster, etcdVersions, path: path)
    }
}
