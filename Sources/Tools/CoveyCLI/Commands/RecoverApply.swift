// `covey recover apply`: continues the cluster with the data that the plan names.

import Advice
import Backup
import BackupModel
import CLI
import Crypto
import IO
import JSON
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules

extension Subcommand {
    static let applyRecovery = Subcommand.onCluster(
        Command(
            "apply", "PLAN", "rebuild the cluster from the member or the backup that the recovery plan selected",
            description: """
                Asks for confirmation first. All old data is quarantined, old members can never rejoin, and the revision is
                bumped so that every watch restarts. Clients are admitted after the other members have rejoined.
                Exit codes: 0 done, 3 not confirmed, 4 stopped midway, 6 the plan is out of date and nothing was changed.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes, CommonOptions.exclude, CommonOptions.catchUpTimeout, CommonOptions.backupIdentity,
                CommonOptions.keepLeases,
            ] + CommonOptions.backupLocation)
    ) { command, session throws(OperationError) in
        let path = command.words.first ?? ""
        let plan = try RecoveryPlan(reading: path)
        guard plan.cluster == session.inventory.name else {
            throw OperationError(
                .usage, text: "\(path) is for cluster \(plan.cluster), but \(session.coordinator.file) is for \(session.inventory.name)")
        }
        try session.exclude(plan.excluded + command.values.list("exclude"))
        let view = try await session.observeForRecovery()
        try session.coordinator.checking { try view.checkRecordIsKnown() }
        let planner = RecoveryPlanner(session.coordinator)
        let notice =
            "\(plan.cluster) will be recovered from \(plan.source).\n" + plan.losses.map { "  - \($0)\n" }.joined()
            + UnreachableHostsNotice.confirmationText(view)
        guard let backup = plan.backup else {
            var recovery = try await planner.recovery(plan, view)
            recovery.storedRecord = await StoredRecordFinder.record(missedBy: view, command)?.newest
            let leases =
                recovery.dropsLeases
                ? session.restoreNotice(leasedKeys: nil, areDropped: !command.flag("keep-leases"), view) : session.newTimelineNotice(view)
            if command.flag("keep-leases") { recovery.dropsLeases = false }
            session.console.show(notice + leases)
            try await session.coordinator.run(recovery, view: view)
            return 0
        }
        try await planner.checkIsCurrent(plan, view)
        let file = try command.directory.unnamedFile()
        defer { withExtendedLifetime(file) {} }
        let stored = await StoredRecordFinder.record(missedBy: view, command)
        try await backup.fetch(
            command.values, command.file, to: file, excluding: session.agents.excluded.sorted() + (stored?.newest.evicted ?? []),
            view, stored: stored?.all ?? [])
        let snapshot = try SnapshotFileInfo(file.path)
        let bump = try RecoveryPlanner.bump(restored: snapshot.revision, seen: await planner.lastRevision(view) ?? 0, view)

        var spec = try session.coordinator.newTimeline(on: plan.best.name, view, bump: bump)
        let arguments = BackupSource.arguments(repeating: command.values, timeline: backup.timeline.rawValue, revision: backup.revision)
        spec.backup = .init(sha256: snapshot.sha256, bytes: snapshot.bytes, fetchArguments: arguments)
        spec.parent = backup.timeline.rawValue
        spec.branchRevision = backup.revision
        spec.dropsLeases = !command.flag("keep-leases")
        let recovery = DisasterRecovery(spec, fetchedTo: file.path, storedRecord: stored?.newest)
        session.console.show(notice + session.restoreNotice(leasedKeys: snapshot.leasedKeys, areDropped: spec.dropsLeases, view))
        try await session.coordinator.run(recovery, view: view)
        return 0
    }
}

extension RecoveryPlan.Backup {
    fileprivate func fetch(
        _ values: OptionValues, _ file: InventoryFile, to output: RestoreOutput, excluding hosts: [String], _ view: ClusterView,
        stored: [ClusterRecord]
    )
        async throws(OperationError)
    {
        let result = await runBlocking {
            Result {
                let source = try BackupSource(values, file, excluded: hosts, view: view, stored: stored)
                let (catalog, timeline) = (try source.catalog(), BackupTimeline(cluster: file.inventory.name, id: self.timeline.rawValue))
                var candidates = try catalog.candidates(.revision(revision), in: timeline)
                for number in candidates.indices { candidates[number].chain.requiredIndex = index }
                _ = try source.restore(candidates, catalog, to: output)
            }
        }
        guard case .failure(let error) = result else { return }
        throw OperationError(
            .refused,
            text:
                "\((error as? ArchiveError)?.cause ?? "\(error)")\nPlan again with another target (--target NAME), or "
                + "without the backups, and lose more: \(Remedy.recover.command(file: file.path)) --ignore-backups")
    }
}

enum UnreachableHostsNotice {
    /// What the operator confirms by continuing without the voters that are unreachable.
    static func confirmationText(_ view: ClusterView) -> String {
        let names = (view.ledger?.voters ?? []).map(\.name).filter { view.agents[$0] == nil }
        guard !names.isEmpty else { return "" }
        let (are, stay, it) = names.count == 1 ? ("is", "stays", "Its") : ("are", "stay", "Their")
        return
            "  - You confirm that \(names.joined(separator: " and ")) \(are) off and \(stay) off. \(it) data could not be inspected.\n"
    }
}

extension RecoveryPlan {
    var source: String { backup.map { "its backups, up to revision \($0.revision)" } ?? "the data of \(best.name)" }

    fileprivate init(reading path: String) throws(OperationError) {
        guard !path.isEmpty else { throw OperationError(.usage, text: "specify a plan file; \(Remedy.recover) writes one") }
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try FileSystem.read(path) } catch { throw OperationError(.usage, text: "\(error)") }
        // A file that is not JSON is not a plan.
        guard let plan = (try? JSONValue(parsing: bytes)).flatMap({ RecoveryPlan($0) }) else {
            throw OperationError(.usage, text: "\(path) is not a recovery plan, or was written by another version")
        }
        self = plan
    }
}
