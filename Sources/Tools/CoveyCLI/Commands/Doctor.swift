// `covey doctor`: lists the findings of `covey status`, and adds tests of the network, the disks and this machine's certificates.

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
        return checks(report)
    }

    /// The verdict and the findings of `covey status`.
    private func checks(_ report: ClusterReport) -> [(host: String, check: AgentPB.Check)] {
        func check(_ name: String, _ level: ClusterReport.HealthLevel, _ evidence: [String], _ remedies: [Remedy] = []) -> AgentPB.Check {
            AgentPB.Check(
                name, passes: level == .healthy, evidence.joined(separator: "; "),
                remedy: Array(remedies.prefix(2)).text(file: report.file),
                otherwise: level == .degraded ? .warn : .fail)
        }
        let findings = report.findingsInOrderOfRepair.map { finding in
            let evidence =
                [finding.cause.text] + finding.consequences.filter(\.remedies.isEmpty).map(\.text) + [finding.repair].compactMap(\.self)
            return (finding.id.host ?? "*", check(finding.id.code.name, max(.degraded, finding.level), evidence, finding.remedies))
        }
        let drift = report.drift.map { ("*", check("inventory", .degraded, [$0])) }
        return [("*", check("cluster.health", report.level, [report.level.name, report.summary]))] + findings + drift
    }

    /// Adds the checks that cost too much for every observation, or that need this machine's files.
    private func diagnose(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let certificates = CertificateChecks(file: file)
        var probes = await ClusterPreflight(file: file).hostChecks(session, view)
        var found: [(host: String, check: AgentPB.Check)] = []
        if view.record != nil {
            found = checks(ClusterReport(source: session.coordinator.source, view, file: file.path, now: session.runtime.wall))
            // The findings and the network checks cover these.
            probes.removeAll { ["agent", HealthProblem.foreignData.rawValue].contains($0.check.name) }
            probes.removeAll {
                ["disk.space", HealthProblem.missingMount.rawValue].contains($0.check.name) && view.ledger?.member(named: $0.host) != nil
            }
        }
        found += probes
        if let reason = view.record?.pauseReason, !reason.isEmpty {
            found.append(("*", .init("paused", passes: false, reason, remedy: text(.unpause), otherwise: .warn)))
        }
        found += certificates.operatorChecks(session, session.runtime.now).map { ("operator", $0) }
        for (host, agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            if view.ledger?.member(named: host) != nil { found += certificates.issuerChecks(session, agent).map { (host, $0) } }
            found += hostChecks(host, agent).map { (host, $0) }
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
        found.append(
            .init(
                "audit", passes: agent.auditDamage.isEmpty, agent.auditDamage, remedy: Remedy.show(.auditIntegrity).command(file: file.path)
            ))
        return found
    }
}
