// The operator's commands, as the command line runs them, and the operator who follows their advice.

import Advice
import AgentProtocol
import Inventory
import Operations
import Planner
import Recovery

enum Command {
    case remedy(Remedy)
    case add([String])
    case evict(String)
    case restoreQuarantine(String)
    /// Configuration management puts an inventory with more voters on every host.
    case unattended(adding: [String])
    case restart, resume, abort, pause, decommission

    var name: String {
        let text = if case .remedy(let remedy) = self { "\(remedy)" } else { "\(self)" }
        return String(text.prefix { $0 != "(" })
    }

    func run(_ process: SimulatedProcess, _ scenario: Scenario) async throws {
        let world = scenario.world
        let inEffect = world.hosts.compactMap { try? $0.acceptor().record()?.inventory.inventory }.map(\.generation).min() ?? 0
        let isStale = process.machine.file.inventory.generation < inEffect
        if world.defect == .staleInventory, isStale { process.machine.file = try process.machine.file.withGeneration(inEffect + 1) }
        let coordinator = try process.coordinator()
        var options = ApplyProcedure.Options()
        switch self {
        case .remedy(.apply): break
        case .remedy(.replace(let old, let new)): (options.removing, options.adding) = ([old], [new])
        case .remedy(.rebuild(let host)): options.rebuilding = [host]
        case .add(let hosts): options.adding = hosts
        case .remedy(.remove(let hosts)): (options.removing, options.acceptsEvenCount) = (hosts, true)
        case .evict(let host), .remedy(.evict(let host)): return try await HostEviction.run(host, coordinator)
        case .remedy(let remedy): return try await Self.follow(remedy, coordinator, process, world)
        case .restart: return try await coordinator.run(RollingRestart(only: nil, SafetyCheckOverrides()))
        case .resume: return try await coordinator.resume(nil, among: ProcedureRegistry.all)
        case .abort: return try await coordinator.abort(nil, among: ProcedureRegistry.all)
        case .pause: return try await coordinator.run(RecordUpdate(["pause"]) { $0.pauseReason = "maintenance" })
        case .decommission: return try await coordinator.run(ClusterDecommission())
        case .restoreQuarantine(let host):
            let view = await coordinator.reader.observe(.full)
            return try await coordinator.run(RecoveryPlanner(coordinator).recovery(from: "0", on: host, view).0, view: view)
        case .unattended(let hosts): return try await Self.reconcile(adding: hosts, coordinator, process, world)
        }
        defer {
            if isStale, process.holdsLock, process.impact.losses.contains(where: { if case .removeMember = $0 { true } else { false } }),
                case .remedy(.apply) = self,
                world.defect == .staleInventory
                    || process.machine.file.inventory.digest != process.machine.record?.inventory.inventory.digest
            {
                world.violation("an outdated inventory was applied")
            }
        }
        var outcome = ApplyProcedure.Outcome.upToDate
        do throws(OperationError) { outcome = try await ApplyProcedure.run(coordinator, options) } catch {
            guard !world.injectsFaults, error.text.contains("or pass --accept-even") else { throw error }
            options.acceptsEvenCount = true
            outcome = try await ApplyProcedure.run(coordinator, options)
        }
        if outcome == .cannotRepair { throw OperationError(.refused, text: "cannot repair") }
    }

    private static func follow(_ remedy: Remedy, _ coordinator: Coordinator, _ process: SimulatedProcess, _ world: World) async throws {
        switch remedy {
        case .pull: _ = try await coordinator.pull()
        case .resume(let id): try await coordinator.resume(id, among: ProcedureRegistry.all)
        case .abort(let id): try await coordinator.abort(id, among: ProcedureRegistry.all)
        case .restart(let host): try await coordinator.run(RollingRestart(only: host, SafetyCheckOverrides()))
        case .unpause: try await coordinator.run(RecordUpdate(["resume"]) { $0.pauseReason = "" })
        case .renewCertificates(let host), .repairCertificates(let host): try await coordinator.run(CertificateRenewal(recorded: [host]))
        case .recover, .restore:
            // An operator who is repairing the cluster knows which host is compromised.
            if !world.injectsFaults { coordinator.agents.exclude(world.hosts.filter { $0.liar != nil }.map(\.name)) }
            let (planner, view) = (RecoveryPlanner(coordinator), await coordinator.reader.observe(.full))
            if remedy == .recover {
                guard !planner.hasQuorum(view) else { throw OperationError(.refused, text: "the cluster has quorum") }
                let plan = try planner.plan(await planner.assess(view), view)
                if !world.injectsFaults { world.check(plan, view) }
                return try await coordinator.run(planner.recovery(plan, view), view: view)
            }
            guard let host = coordinator.inventory.voters.first(where: { view.agents[$0.name] != nil }) else {
                throw OperationError(
                    .refused, text: "no voter's agent is reachable", remedies: coordinator.inventory.voters.map { .enroll(host: $0.name) })
            }
            var spec = try coordinator.newTimeline(
                on: host.name, view, bump: RecoveryPlanner.bump(restored: 1, seen: await planner.lastRevision(view) ?? 0, view))
            spec.backup = .init(path: "backup", sha256: String(repeating: "0", count: 64), bytes: 1)
            if view.record == nil { spec.ended = world.backup?.cluster.token ?? "" }
            try await coordinator.run(DisasterRecovery(spec), view: view)
        case .startAgent(let name, _):
            guard world.host(name).isPoweredOn, !world.host(name).isAgentRunning else { throw OperationError(text: "that does not help") }
            world.host(name).restartAgent()
        case .enroll(let name):
            let host = world.host(name)
            if world.defect == .fixedAddresses, !host.isDestroyed { throw OperationError(text: "it is enrolled at another address") }
            // Enrollment refuses a host of another cluster, and the operator then finds the right address.
            if let wrong = coordinator.inventory.hosts.first(where: { $0.name == name && $0.address != host.address }) {
                let text = process.machine.file.text.replacing(wrong.address + ",", with: host.address + ",")
                let isCurrent = coordinator.inventory.digest == process.machine.record?.inventory.inventory.digest
                process.machine.file = try InventoryDocument(parsing: text)
                if isCurrent { process.machine.file = try process.machine.file.withGeneration(coordinator.inventory.generation + 1) }
            } else if !host.isDestroyed {
                throw OperationError(text: "that does not help")
            }
            if host.isDestroyed { host.reinstall() }
        case .synchronizeClock(let name): world.host(name).clockOffset = 0
        case .checkDisk(let name):
            world.host(name).isStateDiskFull = false
            world.host(name).maintain()
        default: throw OperationError(text: "that only shows information")
        }
    }

    private static func reconcile(adding: [String], _ coordinator: Coordinator, _ process: SimulatedProcess, _ world: World) async throws {
        try await coordinator.run(CADistribution())
        let own = coordinator.inventory
        let file = try coordinator.document.withVoters(Set(own.voters.map(\.name) + adding)).withGeneration(own.generation + 1)
        for host in world.hosts { host.ownInventory = file }
        for host in world.honestHosts where host.isResponsive {
            let machine = Workstation(.agent(host: host.name), file)
            machine.record = try host.acceptor().record()
            let agent = SimulatedProcess(world, machine)
            agent.callsUntilFault = 1 + world.dice.below(300)
            let reconciler = try agent.coordinator()
            let rules = ReconcileRules(
                host: host.name, path: "inventory.yaml", inventory: file.inventory, view: await reconciler.reader.observe(.hosts))
            guard rules.decide() == .coordinates else { continue }
            _ = try await ApplyProcedure.run(reconciler)
            return
        }
        throw OperationError(.refused, text: "no agent coordinates")
    }
}

extension Scenario {
    private static let commandsMax = 150

    /// Runs the remedies that `covey status` and failed commands print. Of those that were tried least often, it takes the first.
    func followAdvice() async {
        let machine = operators[0]
        var (advised, attempts, reasons): ([Remedy], [Remedy: Int], [String]) = ([], [:], [])
        var liar = world.hosts.first { $0.liar != nil }
        for round in 0..<Self.commandsMax where world.failure == nil {
            if let name = liar?.name, round % 5 == 0 {
                let error = await execute(.evict(name), SimulatedProcess(world, machine))
                // Without a record there is no cluster to evict it from, and the operator reinstalls it.
                if error?.kind == .usage || machine.record?.activeMembership == nil {
                    liar?.liar = nil
                    liar?.reinstall()
                }
                if error == nil || liar?.liar == nil { (liar, advised) = (nil, []) } else { advised += error?.remedies ?? [] }
            }
            guard let (report, view) = await status(machine) else { return world.violation("covey status fails") }
            if report.level == .healthy {
                if liar == nil { return checkOutcome(view) }
                if advised.isEmpty { continue }
            }
            reasons = [report.level.name] + report.reasons
            let general: [Remedy] = view.record?.activeMembership == nil && view.record?.openOperation == nil ? [.apply] : []
            var offered = advised + general + report.remedies
            // A fixed order could repeat forever, with one remedy undoing another.
            if round >= Self.commandsMax / 3, let first = world.dice.pick(offered) { offered.insert(first, at: 0) }
            guard let remedy = offered.min(by: { attempts[$0.kind] ?? 0 < attempts[$1.kind] ?? 0 }) else {
                // What a liar reports changes from one moment to the next.
                if liar != nil { continue }
                return world.violation("no remedy is offered: \(reasons)")
            }
            attempts[remedy.kind, default: 0] += 1
            let error = await execute(.remedy(remedy), SimulatedProcess(world, machine))
            advised = error.map { $0.remedies + advised.filter { $0 != remedy && $0 == $0.kind } } ?? []
            await world.scheduler.sleep(.seconds(1))
        }
        world.violation("the remedies do not converge: \(reasons)")
    }

    private func checkOutcome(_ view: ClusterView) {
        guard let record = view.record, let cluster = world.timelines.first(where: { $0.token == record.membership?.token }) else { return }
        for other in world.timelines
        where other !== cluster && other.clientWrites > 0 && !world.isConfirmed(.endTimeline(token: other.token)) {
            // Data that faults have destroyed, together with every record of it, was not lost by an operation.
            guard world.hosts.contains(where: { $0.disk?.cluster === other && !$0.isDestroyed }) else { continue }
            world.violation("the writes of \(other.token) were given up without confirmation")
        }
        let members = world.honestHosts.filter { record.membership?.member(named: $0.name) != nil }
        for host in world.hosts where record.evicted.contains(host.name) && !world.mayHaveForked {
            for ca in host.intermediates where members.contains(where: { !$0.revokedSerials.contains(ca.serial) }) {
                world.violation("the intermediate CA of the evicted \(host.name) is still accepted")
            }
        }
        guard world.dice.oneIn(8) else { return }
        // Three months pass without an operator.
        for _ in 0..<45 {
            world.skippedDays += 2
            for host in members { host.maintain() }
            if let host = members.first(where: { $0.certificateExpiry ?? 0 < world.wall / 1_000_000_000 }) {
                return world.violation("the certificates of \(host.name) have expired")
            }
        }
    }
}

extension Remedy {
    /// Without the operation's ID, which is new at every attempt.
    fileprivate var kind: Remedy {
        switch self {
        case .resume: .resume(operation: "")
        case .abort: .abort(operation: "")
        default: self
        }
    }
}

extension World {
    /// No reachable voter may have more than the chosen one, and a plan that promises no loss must have every acknowledged write.
    fileprivate func check(_ plan: RecoveryPlan, _ view: ClusterView) {
        guard let chosen = host(plan.best.name).disk else { return violation("the recovery plan chose a host without data") }
        for host in honestHosts where view.agents[host.name] != nil && !host.areDisksUnreadable {
            guard let disk = host.disk, disk.cluster === chosen.cluster, disk.revision > chosen.revision,
                view.ledger?.voters.contains(where: { $0.name == host.name && $0.memberID == disk.member }) == true
            else { continue }
            violation("the recovery plan chose \(plan.best.name), although \(host.name) has more")
        }
        if chosen.revision < chosen.cluster.revision, plan.losses.contains(where: { $0.hasPrefix("Data loss: none") }) {
            violation("the recovery plan promises no loss, but \(plan.best.name) lacks acknowledged writes")
        }
    }
}
