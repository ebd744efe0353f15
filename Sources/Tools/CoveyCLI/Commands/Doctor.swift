// `covey doctor`: lists everything that is wrong, and how to repair it. Hosts report findings; the remedies are chosen on this machine.

import Advice
import AgentProtocol
import CLI
import IO
import Inventory
import Linux
import Operations
import Protobuf
import Rules

extension Subcommand {
    static let doctor = Subcommand.onInventory(
        Command("doctor", CommonOptions.inventory, "diagnose problems and show how to repair them", options: CommonOptions.standard)
    ) { command in
        let observer = ClusterObserver(command.file, command.directory)
        let doctor = Doctor(file: command.file)
        guard observer.isOnHost else {
            return command.run { command, session in
                await doctor.checks(session, observer.view(through: session.reader)).printOutcome(asJSON: command.values.asJSON)
            }
        }
        return command.reportingFailureSync { () throws(OperationError) in
            try doctor.diagnoseFromHost(observer).printOutcome(asJSON: command.values.asJSON)
        }
    }
}

extension AgentPB.Check {
    /// A check that has the verdict `otherwise` and the remedy unless it `passes`.
    fileprivate init(_ name: String, passes: Bool, _ evidence: String, remedy: String, otherwise: Verdict = .fail) {
        self.init(name: name, verdict: passes ? .pass : otherwise, evidence: evidence, remedy: passes ? "" : remedy)
    }
}

struct Doctor {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    /// The network comes first, because it explains why other checks fail.
    func checks(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        await NetworkChecks.run(session, view) + diagnose(session, view)
    }

    private func text(_ remedies: Remedy...) -> String { remedies.text(file: file.path) }

    /// A host has no operator certificate, so it sees the findings, but cannot run the checks of networks and disks.
    fileprivate func diagnoseFromHost(_ observer: ClusterObserver) throws(OperationError) -> [(host: String, check: AgentPB.Check)] {
        let results = BlockingQueue<Result<ClusterReport, OperationError>>()
        do {
            try observer.prepare()
            let loop = try EventLoop()
            let mailbox = loop.mailbox
            let bound = EventLoopBound(loop)
            Task {
                results.push(
                    await [observer].concurrentResults {
                        var memory = LastKnownStatus()
                        return try await $0.observe(nil, &memory)
                    }[0])
                mailbox.post { bound.value.stop() }
            }
            loop.run()
        } catch { throw OperationError(error) }
        guard let report = try results.takeAll()?.first?.get() else { throw OperationError(text: "the members were not probed") }
        TerminalOutput.error(
            "This is what a host can see. On an operator's machine, \(Remedy.show(.diagnosis)) also tests disks and connections.\n")
        let members = report.rows.filter(\.isMember).map { row in
            let (name, evidence) = (row.host.name, row.view?.health.text ?? "not probed")
            let remedy = "journalctl -u covey-server@\(inventory.name) (on \(name))"
            return (name, AgentPB.Check("member.health", passes: row.view?.isHealthy == true, evidence, remedy: remedy))
        }
        let remedy = "\(Remedy.show(.diagnosis)), on an operator's machine"
        let drift = report.drift.map { ("*", AgentPB.Check("host.differs", passes: false, $0, remedy: remedy, otherwise: .warn)) }
        return [("*", healthCheck(report, remedy: remedy))] + members + drift
    }

    private func healthCheck(_ report: ClusterReport, remedy: String) -> AgentPB.Check {
        AgentPB.Check(
            "cluster.health", passes: report.level == .healthy, ([report.level.name] + report.reasons).joined(separator: "; "),
            remedy: remedy, otherwise: report.level == .degraded ? .warn : .fail)
    }

    private func diagnose(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let now = session.runtime.now
        let certificates = CertificateChecks(file: file)
        var found = await ClusterPreflight(file: file).hostChecks(session, view)
        // A recovery that has not ended is about to replace that data.
        if view.record?.openOperation?.isRecovery == true { found.removeAll { $0.check.name == HealthProblem.foreignData.rawValue } }
        if view.ledger != nil {
            let report = ClusterReport(inventory, view, file: file.path, now: session.runtime.wall)
            found.append(("*", healthCheck(report, remedy: Array(report.remedies.prefix(2)).text(file: file.path))))
        }
        if let open = view.record?.openOperation {
            let remedy = open.remedies.text(file: file.path)
            found.insert(("*", .init("operation", passes: false, "\(open.id) is still open", remedy: remedy, otherwise: .warn)), at: 0)
        }
        if let reason = view.record?.pauseReason, !reason.isEmpty {
            found.append(("*", .init("paused", passes: false, reason, remedy: text(.unpause), otherwise: .warn)))
        }
        for member in view.ledger?.members ?? [] {
            found += memberChecks(member, view).map { (member.name, $0) }
            if let agent = view.agents[member.name] {
                found += certificates.memberChecks(session, member.name, agent, now).map { (member.name, $0) }
            }
        }
        found += certificates.operatorChecks(session, now).map { ("operator", $0) }
        for (host, agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            if let check = certificates.identityCheck(host, agent, now) { found.append((host, check)) }
            found += hostChecks(host, agent).map { (host, $0) }
        }
        return found
    }

    private func memberChecks(_ member: Ledger.Member, _ view: ClusterView) -> [AgentPB.Check] {
        let (name, health) = (member.name, view.members[member.name])
        let journal = "on \(name): journalctl -u covey-server@\(inventory.name)"
        var found = [
            AgentPB.Check("member.health", passes: health?.isHealthy == true, health?.health.text ?? "not probed", remedy: journal)
        ]
        guard let agent = view.agents[name] else { return found }
        let isOutdated = inventory.generation < view.record?.inventory.inventory.generation ?? 0
        found.append(
            .init(
                "inventory", passes: agent.inventoryDigest == inventory.digest.hex, "digest \(agent.inventoryDigest.reported.prefix(12))",
                remedy: text(isOutdated ? .pull : .apply), otherwise: .warn))
        found += agent.differences.map {
            .init(
                "host.differs", passes: false, $0.sentence, remedy: text(.apply) + ($0.remedy.isEmpty ? "" : " --dry-run"), otherwise: .warn
            )
        }
        if agent.differences.isEmpty { found.append(AgentPB.Check(name: "host.differs", evidence: "matches the inventory")) }
        // The preflight checks have already reported whose data it is.
        found += agent.problems.filter { $0.name != HealthProblem.foreignData.rawValue }.map { problem in
            let remedy =
                problem.name == HealthProblem.restarts.rawValue ? journal : CheckRemedies(file: file).remedy(for: problem.name, on: name)
            return .init(problem.name, passes: problem.verdict == .pass, problem.evidence, remedy: remedy, otherwise: problem.verdict)
        }
        if member.wasStarted, agent.isProvenEmpty, agent.problems.isEmpty, view.record?.openOperation == nil {
            found.append(.init(HealthProblem.data.rawValue, passes: false, HealthProblem.data.text, remedy: text(.rebuild(host: name))))
        }
        return found
    }

    private func hostChecks(_ host: String, _ agent: AgentPB.ObserveResponse) -> [AgentPB.Check] {
        let restart = text(.restart(host: host))
        var found = agent.releases.filter(\.isUsed).map {
            AgentPB.Check(
                "release \($0.name.reported)", passes: $0.problem.isEmpty, $0.problem.reported,
                remedy: text(.apply))
        }
        let isCurrent = agent.activeRelease.isEmpty || agent.activeRelease == agent.runningRelease || agent.unit?.active != "active"
        let releases = "the member runs \(agent.runningRelease), but will start with \(agent.activeRelease) next"
        found.append(.init("release.running", passes: isCurrent, releases, remedy: restart, otherwise: .warn))
        if let state = agent.file, !state.problem.isEmpty {
            found.append(
                .init("inventory.file", passes: false, state.problem, remedy: "\(Remedy.show(.inventoryProblems("FILE"))), on \(host)"))
        } else if let state = agent.file {
            let (isFine, remedy) = (
                state.isCoordinating || state.isSettled, state.needsOperator ? text(.apply) : Remedy.show(.status).description
            )
            found.append(.init("inventory.file", passes: isFine, "\(state.path): \(state.message)", remedy: remedy, otherwise: .warn))
        }
        let repair = text(agent.isRecordDamaged ? .apply : .checkDisk(host: host))
        found.append(.init("record", passes: agent.recordProblem.isEmpty, agent.recordProblem, remedy: repair))
        found.append(
            .init(
                "audit", passes: agent.auditDamage.isEmpty, agent.auditDamage, remedy: Remedy.show(.auditIntegrity).command(file: file.path)
            ))
        return found
    }
}
