// `covey recover plan`: helps after the loss of a majority. It says what would bring all data back and can wait for that. Otherwise
// it says what would be lost by continuing with the best remaining data. It changes nothing.

import AgentAPI
import CLI
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Recovery

extension Subcommand {
    static let planRecovery = Subcommand.onFleet(
        Command(
            "plan", CommonOptions.inventory,
            "after quorum loss: show each host's data, how to recover without loss, and the expected data loss otherwise",
            description: """
                Changes nothing. Inspects the data on all hosts, and writes a plan to recover from the most up-to-date member.
                Exit codes: 0 the cluster has quorum, or a plan was written; 3 quorum can be restored without data loss, or no data
                is left.
                """,
            options: CommonOptions.standard + [
                Option("wait", .duration, default: "0s", "First wait this long for hosts to come back on their own."),
                Option("plan", .text, "The file to write the plan to. Default: recovery-NAME.json."),
            ])
    ) { command, fleet throws(OperationError) in try await RecoverPlanCommand(command: command, fleet: fleet).run() }
}

private struct RecoverPlanCommand {
    let command: FleetCommand
    let fleet: Fleet
    private var cluster: String { fleet.cluster }
    private var fileArgument: String { "-f \(fleet.file.path)" }

    func run() async throws(OperationError) -> Int32 {
        let timeout = UInt64(clamping: command.values.duration("wait"))
        let began = Clock.monotonic()
        var waiting = WaitReporter(since: began)
        // A server that is just stopping, or an election, can make one look misleading, so a second one must agree.
        var wasWhole = false
        while true {
            let view = await fleet.observe()
            let ledger = try fleet.ledgerToRecover(view)
            if hasQuorum(ledger, view) {
                if command.values.asJSON { TerminalOutput.json(["cluster": .string(cluster), "verdict": .string("quorum")]) }
                TerminalOutput.data("\(cluster) has quorum: no recovery is needed. See: covey status\n")
                return 0
            }
            let assessment = await fleet.recoveryProbe.assess(view)
            let now = Clock.monotonic()
            let isWhole = assessment.verdict == .hasQuorum(start: [])
            if now - began >= timeout, !isWhole || wasWhole { return try printAssessment(assessment, ledger, view) }
            wasWhole = isWhole
            if let line = waiting.line("\(cluster) has no quorum; \(summary(assessment))", at: now) { fleet.events.log(line) }
            try? await Task.sleep(for: .seconds(2))  // tasks are not cancelled
        }
    }

    private func hasQuorum(_ ledger: Ledger, _ view: Fleet.Observation) -> Bool {
        let voters = ledger.members.filter(\.wasStarted)
        return voters.filter { view.members[$0.name]?.isHealthy == true }.count >= voters.count / 2 + 1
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

    // MARK: What is so

    private func printAssessment(_ assessment: RecoveryAssessment, _ ledger: Ledger, _ view: Fleet.Observation) throws(OperationError)
        -> Int32
    {
        let present = assessment.voters.filter { $0.offlineState != nil }.count
        TerminalOutput.data(
            "\(cluster)  NO QUORUM  \(present) of \(assessment.voters.count) voters \(present == 1 ? "has" : "have") data, "
                + "\(assessment.needed) are needed\n\n\(table(assessment))\n")
        switch assessment.verdict {
        case .hasQuorum(let start):
            let advice =
                start.isEmpty
                ? "Find out which members cannot reach each other: covey certs verify \(fileArgument)"
                : "On each: systemctl unmask covey-server@\(cluster); systemctl start covey-server@\(cluster)"
            throw OperationError(code: 3, text: "no data is lost, so no recovery is needed: \(summary(assessment)).\n\(advice)")
        case .noData:
            throw OperationError(
                code: 3, text: "no host has data of \(cluster).\nRestore from a backup: covey restore BACKUP \(fileArgument)")
        case .lacks(let count, let names):
            guard let best = assessment.best, let offlineState = best.offlineState else {
                throw OperationError(
                    code: 3,
                    text:
                        "no reachable host has data of \(cluster). Wait for \(names.joined(separator: ", ")), or restore "
                        + "from a backup: covey restore BACKUP \(fileArgument)")
            }
            let plan = try plan(assessment, best.name, offlineState, ledger, view)
            return try show(plan, waitingFor: names, count)
        }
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
                    UTCTime.stamp(offlineState.changed), note,
                ], nil)
        }
        return list.text
    }

    // MARK: The plan

    private func plan(
        _ assessment: RecoveryAssessment, _ name: String, _ offlineState: OfflineMemberState, _ ledger: Ledger, _ view: Fleet.Observation
    ) throws(OperationError) -> RecoveryPlan {
        let lost = assessment.voters.filter { $0.offlineState == nil }.map(\.name)
        let losses = DataLossEstimate(of: offlineState, among: assessment.ranked.compactMap(\.offlineState))
        let restored = offlineState.revisionMax ?? view.members[name]?.facts?.revision ?? 1
        let seen = assessment.ranked.compactMap { $0.offlineState?.revisionMax }.max() ?? restored
        guard let bump = RevisionBump.bump(restored: restored, seen: seen) else { throw .noRevisionsLeft(seen) }
        return RecoveryPlan(
            cluster: cluster, token: ledger.token, made: Int64(Clock.wall() / 1_000_000_000),
            survivors: assessment.ranked.compactMap { voter in voter.offlineState.map { .init(name: voter.name, end: $0.end) } },
            lost: lost,
            bump: bump, losses: losses.messages(name, lost: lost, changed: UTCTime.stamp(offlineState.changed) + " UTC"))
    }

    private func show(_ plan: RecoveryPlan, waitingFor names: [String], _ count: Int) throws(OperationError) -> Int32 {
        let path = command.values.text("plan").isEmpty ? "recovery-\(cluster).json" : command.values.text("plan")
        do throws(SystemError) { try FileSystem.write(Array(PrettyJSON.text(plan.json).utf8), to: path, mode: 0o600) } catch {
            throw OperationError(text: "\(error)")
        }
        guard !command.values.asJSON else {
            TerminalOutput.document(plan.json)
            return 0
        }
        if names.isEmpty {
            let lost = plan.lost.isEmpty ? "all hosts with data are reachable" : "\(plan.lost.joined(separator: ", ")) lost all data"
            TerminalOutput.data("Waiting will not restore quorum: \(lost).\n")
        } else {
            let which = count == names.count ? names.joined(separator: " and ") : "\(count) of \(names.joined(separator: ", "))"
            TerminalOutput.data(
                """
                NOTHING IS LOST if \(which) \(count == 1 ? "comes" : "come") back. Restore power and network, and wait:
                    covey recover plan --wait 30m \(fileArgument)
                Only if that is impossible:

                """)
        }
        TerminalOutput.data(
            "\(cluster) can be recovered from the data of \(plan.best.name).\n" + plan.losses.map { "  - \($0)\n" }.joined()
                + "Nothing was changed. To execute the plan: covey recover apply \(path) \(fileArgument)\n")
        return 0
    }
}

extension Fleet {
    /// The ledger of the lost cluster, from any host that answers.
    func ledgerToRecover(_ view: Observation) throws(OperationError) -> Ledger {
        if let ledger = view.ledger, ledger.state == .active { return ledger }
        let unreachable = inventory.hosts.map(\.name).filter { view.agents[$0] == nil }
        let others = unreachable.isEmpty ? "" : "; \(unreachable.joined(separator: ", ")) did not respond"
        throw OperationError(
            code: 3,
            text:
                "no reachable host has a record of cluster \(cluster)\(others).\nIf its hosts are lost, restore from a "
                + "backup: covey restore BACKUP -f \(file.path)")
    }
}

extension OperationError {
    static func noRevisionsLeft(_ revision: Int64) -> OperationError {
        OperationError(code: 3, text: "revision \(revision) is too close to the maximum to be bumped")
    }
}
