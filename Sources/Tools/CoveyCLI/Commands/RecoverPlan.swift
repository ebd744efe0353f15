// `covey recover plan`: after quorum loss, shows how to recover without losing data and can wait for that. Otherwise it shows what would be
// lost by continuing with the best remaining data. It changes nothing.

import Advice
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules

extension Subcommand {
    static let planRecovery = Subcommand.onCluster(
        Command(
            "plan", CommonOptions.inventory,
            "after quorum loss: show each host's data, how to recover without loss, and the expected data loss otherwise",
            description: """
                Changes nothing. Inspects the members' data, quarantined data and all backups, and writes a plan that loses the least.
                Exit codes: 0 the cluster has quorum, or a plan was written; 3 quorum can be restored without data loss, or no data
                is left.
                """,
            options: CommonOptions.standard + [
                Option("wait", .duration, default: "0s", "First wait this long for hosts to come back on their own."),
                Option("plan", .text, "The file to write the plan to. Default: recovery-NAME.json."),
                Option("ignore-backups", .bool, "Recover from a member even if a backup has newer data."), CommonOptions.exclude,
            ] + CommonOptions.backupLocation)
    ) { command, session throws(OperationError) in try await RecoverPlanCommand(command: command, session: session).run() }
}

private struct RecoverPlanCommand {
    let command: ClusterCommand
    let session: OperatorSession
    private var cluster: String { session.inventory.name }

    private var planner: RecoveryPlanner { RecoveryPlanner(session.coordinator) }

    func run() async throws(OperationError) -> Int32 {
        try session.exclude(command.values.list("exclude"))
        let timeout = UInt64(clamping: command.values.duration("wait"))
        let began = Clock.monotonic()
        var waiting = WaitReporter(since: began)
        // A server that is just stopping, or an election, can make one observation misleading, so a second one must agree.
        var wasWhole = false
        while true {
            let view = try await session.observeForRecovery()
            try requireRecord(view)
            try session.coordinator.checking { try view.checkMembersAreObservable() }
            if planner.hasQuorum(view) {
                if command.values.asJSON { TerminalOutput.json(["cluster": .string(cluster), "verdict": .string("quorum")]) }
                TerminalOutput.data("\(cluster) has quorum: no recovery is needed. See: \(Remedy.show(.status))\n")
                if !view.unreachable.isEmpty { TerminalOutput.data("If you distrust a host that says so, add --exclude HOST.\n") }
                return 0
            }
            let assessment = await planner.assess(view)
            let now = Clock.monotonic()
            let isWhole = assessment.verdict == .hasQuorum(start: [])
            if now - began >= timeout, !isWhole || wasWhole { return try await printAssessment(assessment, view) }
            wasWhole = isWhole
            if let line = waiting.line("\(cluster) has no quorum; \(summary(assessment))", at: now) { session.console.log(line) }
            await session.runtime.sleep(.seconds(2))
        }
    }

    private func requireRecord(_ view: ClusterView) throws(OperationError) {
        if view.record?.activeMembership != nil { return }
        if !view.invalidRecords.isEmpty { try session.coordinator.checking { try view.checkRecordIsKnown() } }
        let others = view.unreachable.isEmpty ? "" : "; \(view.unreachable.keys.sorted().joined(separator: ", ")) did not respond"
        throw OperationError(
            .refused,
            text: "no reachable host has a record of cluster \(cluster)\(others).\nIf its hosts are lost, restore from a backup: "
                + Remedy.restore.command(file: command.file.path))
    }

    private func summary(_ assessment: RecoveryAssessment) -> String {
        switch assessment.verdict {
        case .hasQuorum(let start):
            start.isEmpty ? "enough members are running, but they cannot reach each other" : "start \(start.joined(separator: ", "))"
        case .lacks(let count, let names):
            names.isEmpty ? "no other host can come back with data" : "\(count) of \(names.joined(separator: ", ")) would restore quorum"
        case .noData: "no host has data"
        }
    }

    // MARK: The assessment

    private func printAssessment(_ assessment: RecoveryAssessment, _ view: ClusterView) async throws(OperationError) -> Int32 {
        let voters = assessment.voters.filter(\.canVote)
        let present = voters.count { $0.offlineState != nil }
        TerminalOutput.data(
            "\(cluster)  NO QUORUM  \(present) of \(voters.count) voters \(present == 1 ? "has" : "have") data, "
                + "\(assessment.needed) are needed\n\n\(table(assessment))\n")
        var plan: RecoveryPlan
        if case .hasQuorum = assessment.verdict {
            plan = try planner.plan(assessment, view)
        } else {
            plan = try leastLoss(await RecoverySurvey(command, planner, assessment, view), assessment, view)
        }
        if let loss = planner.lossOfUnfinishedRecovery(view) { plan.losses.insert(loss, at: 0) }
        plan.excluded = command.values.list("exclude")
        let locks =
            planner.mayLoseWrites(plan, assessment, view)
            ? session.restoreNotice(leasedKeys: nil, areDropped: true, view) : session.newTimelineNotice(view)
        guard case .lacks(let count, let names) = assessment.verdict else { return try show(plan, locks, waitingFor: [], 0, view) }
        let awaited = names.filter { !plan.excluded.contains($0) && view.record?.evicted.contains($0) != true }
        return try show(plan, locks, waitingFor: awaited.count < count ? [] : awaited, count, view)
    }

    private func leastLoss(_ survey: RecoverySurvey, _ assessment: RecoveryAssessment, _ view: ClusterView) throws(OperationError)
        -> RecoveryPlan
    {
        let (current, member) = (ClusterID(view.ledger?.timeline.clusterId ?? 0), assessment.best.flatMap { survey.member($0.name) })
        let backups = command.flag("ignore-backups") ? [] : survey.sources.filter(\.isBackup)
        // Any backup of the current timeline is better than the data of one that has ended.
        let ofCurrent = backups.filter { $0.timeline == current }.max { ($0.revision, $0.index) < ($1.revision, $1.index) }
        let backup = member.flatMap { $0.timeline == current ? backups.best(aheadOf: $0) : ofCurrent }
        if let newest = survey.newestTimeline, newest.timeline.id != current.rawValue, !command.flag("ignore-backups"),
            newest.recordedStart.seconds > view.ledger?.bootstrapped ?? 0
        {
            TerminalOutput.data(survey.text(current: ClusterID(newest.timeline.id), chosen: nil))
            throw OperationError(
                .refused,
                text: "the reachable hosts have missed a restore or a recovery at \(newest.started), so their data is outdated.\n"
                    + "Bring back a host of timeline \(newest.timeline.short), or continue from its backups: "
                    + "\(Remedy.restoreBackup("latest"))\(backupArguments)\nTo lose everything since then instead, add: --ignore-backups")
        }
        TerminalOutput.data(survey.text(current: current, chosen: backup ?? member))
        var plan = try planner.plan(assessment, view)
        if let backup, let member, case .backup(_, let isEncrypted) = backup.kind {
            plan.backup = .init(timeline: backup.timeline, revision: backup.revision, index: backup.index)
            plan.losses = [
                "The \(backup.name) has \(backup.lead(over: member) ?? "the current timeline") that \(plan.best.name) lacks."
                    + (isEncrypted ? " It needs a decryption key; without one, plan again with --ignore-backups." : ""),
                "Data loss: unknown since \(UTCTime.stamp(backup.time.bounded)) UTC. Any later writes are lost.",
            ]
        }
        // Among members, the planner has compared terms, which say more than revisions.
        let others = survey.sources.filter { if case .member = $0.kind { false } else { true } }
        if let chosen = backup ?? member, let better = others.best(aheadOf: chosen), let lead = better.lead(over: chosen) {
            var text = "\(chosen.mayCatchUp(with: better) ? "POSSIBLE" : "CERTAIN") DATA LOSS: \(lead), which the \(better.name) has."
            if case .quarantine(let host, let entry) = better.kind {
                text += " To lose less, run this INSTEAD of the plan: \(Remedy.restoreQuarantine(host: host, entry: entry))"
            }
            plan.losses.insert(text, at: 0)
        }
        if !survey.problems.isEmpty { plan.losses.append("Not every source could be used (see above), so a better one may exist.") }
        return plan
    }

    private func table(_ assessment: RecoveryAssessment) -> String {
        var list = TableOutput(["HOST", "SERVER", "LOG ENDS AT", "COMMITTED", "REVISION", "LAST WRITE", ""])
        let ranked = assessment.ranked.map(\.name)
        for voter in assessment.ranked + assessment.voters.filter({ !ranked.contains($0.name) }) {
            let server = voter.isRunning ? "runs" : voter.hasAgent ? "off" : "unreachable"
            guard let offlineState = voter.offlineState else {
                list.add([voter.name, server, "-", "-", "-", "-", voter.problem], nil)
                continue
            }
            var note = voter.name == ranked.first ? "most up to date" : voter.problem
            if offlineState.isFenced { note = "fenced: lost acknowledged writes" }
            if offlineState.isDamaged { note = "store is corrupted" }
            list.add(
                [
                    voter.name, server, "\(offlineState.end)", "\(offlineState.commit)", offlineState.revision.map { "\($0)" } ?? "-",
                    offlineState.changed > 0 ? UTCTime.stamp(offlineState.changed.bounded) : "unknown", note,
                ], nil)
        }
        return list.text
    }

    // MARK: The plan

    private var backupArguments: String {
        let given = CommonOptions.backupLocation.filter { command.values.isSet($0.name) }.map { option in
            " --\(option.name)"
                + (["accept-unsigned", "virtual-hosted"].contains(option.name) ? "" : " " + command.values.text(option.name))
        }
        return given.joined() + (command.inventory.backup?.recipients.isEmpty == true ? "" : " --identity KEY-FILE")
    }

    private func show(_ plan: RecoveryPlan, _ locks: String, waitingFor names: [String], _ count: Int, _ view: ClusterView)
        throws(OperationError) -> Int32
    {
        let path = command.values.text("plan").isEmpty ? "recovery-\(cluster).json" : command.values.text("plan")
        do throws(SystemError) { try FileSystem.write(Array(PrettyJSON.text(plan.json).utf8), to: path, mode: 0o600) } catch {
            throw OperationError(text: "\(error)")
        }
        guard !command.values.asJSON else {
            TerminalOutput.document(plan.json)
            return 0
        }
        if names.isEmpty {
            let reason = plan.lost.contains(where: { name in plan.excluded.contains(name) }) ? "cannot be used" : "lost all data"
            let lost = plan.lost.isEmpty ? "all hosts with data are reachable" : "\(plan.lost.joined(separator: ", ")) \(reason)"
            TerminalOutput.data("Waiting will not restore quorum: \(lost).\n")
            if plan.lost.contains(where: { view.agents[$0] != nil && !plan.excluded.contains($0) }) {
                TerminalOutput.data("First check that the right disks are mounted there: on another one, the data only seems lost.\n")
            }
        } else {
            let which = count == names.count ? names.joined(separator: " and ") : "\(count) of \(names.joined(separator: ", "))"
            let mounts = names.filter { view.agents[$0]?.has(.missingMount) == true }.map { "\n    \(Remedy.mountDisks(host: $0))" }
            let what = names.contains { view.agents[$0] != nil } ? "Make their disks available" : "Restore power and network"
            TerminalOutput.data(
                """
                NOTHING IS LOST if \(which) \(count == 1 ? "comes" : "come") back. \(what), and wait:\(mounts.joined())
                    \(Remedy.planRecovery(excluding: [], waits: true))
                Only if that is impossible:

                """)
        }
        TerminalOutput.data(
            "\(cluster) can be recovered from \(plan.source).\n" + plan.losses.map { "  - \($0)\n" }.joined() + locks
                + "Nothing was changed. To execute the plan: \(Remedy.applyRecovery(plan: path))"
                + (plan.backup == nil ? "" : backupArguments) + "\n"
        )
        return 0
    }
}
