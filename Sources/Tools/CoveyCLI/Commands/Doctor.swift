// `covey doctor`: lists everything that is wrong, and how to repair it.

import CLI
import Linux
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let doctor = Subcommand.onFleet(
        Command("doctor", CommonOptions.inventory, "diagnose problems and show how to repair them", options: CommonOptions.standard)
    ) { command, fleet in await command.doctor(fleet) }
}

extension FleetCommand {
    fileprivate func doctor(_ fleet: Fleet) async -> Int32 {
        let view = await fleet.observe()
        var found = await checks(fleet, view.agents)
        func add(
            _ host: String, _ name: String, _ isGood: Bool, _ evidence: String, _ remedy: String, warn: Bool = false
        ) {
            let verdict: AgentPB.Check.Verdict = isGood ? .pass : warn ? .warn : .fail
            found.append(
                (host, AgentPB.Check(name: name, verdict: verdict, evidence: evidence, remedy: isGood ? "" : remedy)))
        }
        let now = Int64(Clock.wall() / 1_000_000_000)
        for member in view.ledger?.members ?? [] {
            let health = view.members[member.name]
            add(
                member.name, "member.health", health?.isHealthy == true, health.map { $0.health.text } ?? "not probed",
                "on \(member.name): journalctl -u covey-server@\(inventory.name)")
            guard let agent = view.agents[member.name] else { continue }
            found += certificateChecks(fleet, member.name, agent, now).map { (member.name, $0) }
            add(
                member.name, "inventory", agent.inventoryDigest == inventory.digest.hex,
                "digest \(agent.inventoryDigest.prefix(12))",
                "covey apply -f \(file.path)", warn: true)
            for one in agent.differences {
                add(
                    member.name, "host.differs", false, one.sentence, one.remedy.isEmpty ? "covey apply -f \(file.path)" : one.remedy,
                    warn: true)
            }
            if agent.differences.isEmpty { add(member.name, "host.differs", true, "matches the inventory", "") }
            // Whose data it is the agent was asked already.
            found += agent.problems.filter { $0.name != HealthProblem.foreignData.rawValue }.map { (member.name, $0) }
            let isMissed = !agent.hasData && !HealthProblem.isDataQuarantined(by: agent.operation, agent.unit)
            if member.wasStarted && isMissed && agent.problems.isEmpty {
                add(member.name, HealthProblem.data.rawValue, false, HealthProblem.data.text, "covey member rebuild \(member.name)")
            }
        }
        found += operatorChecks(fleet, now).map { ("operator", $0) }
        for (host, agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            if let check = identityCheck(host, agent, now) { found.append((host, check)) }
            if let operation = agent.operation, operation.state == "open" {
                add(
                    host, "operation", false, "\(operation.id) is still open", "covey op resume \(operation.id)",
                    warn: true)
            }
            for release in agent.releases where release.isUsed {
                add(
                    host, "release \(release.name)", release.problem.isEmpty, release.problem,
                    "covey restart \(host), with the correct binary")
            }
            add(
                host, "release.running",
                agent.activeRelease.isEmpty || agent.activeRelease == agent.runningRelease || agent.unit?.active != "active",
                "the member runs \(agent.runningRelease), but will start with \(agent.activeRelease) next", "covey restart \(host)",
                warn: true)
            if let file = agent.file {
                if !file.problem.isEmpty {
                    add(host, "inventory.file", false, file.problem, "covey validate \(file.path), on \(host)")
                } else if !file.isCoordinating && !file.isSettled {
                    let remedy = file.needsOperator ? "follow the instructions in the message" : "covey status"
                    add(host, "inventory.file", false, "\(file.path): \(file.message)", remedy, warn: true)
                } else {
                    add(host, "inventory.file", true, file.message, "")
                }
            }
            add(host, "audit", agent.auditDamage.isEmpty, agent.auditDamage, "covey audit --verify -f \(file.path)")
            if agent.isPaused { add(host, "paused", false, agent.pausedReason, "covey resume", warn: true) }
        }
        return printOutcome(found)
    }
}
