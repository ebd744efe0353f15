// One seed: a cluster, two operators who run commands and make mistakes, and faults. When the faults end, an operator follows the printed
// remedies, which must lead to a healthy cluster that still has its data.

import Advice
import AgentProtocol
import Inventory
import Operations
import Planner
import Recovery

final class Scenario: @unchecked Sendable {
    let world: World
    private(set) var operators: [Workstation] = []
    private var running = 0
    var isFinished = false
    /// How often each kind of command ended with each result, to show that the seeds reach something.
    var statistics: [String: Int] = [:]

    init(_ world: World) { self.world = world }

    private func document(voters: Int) -> InventoryDocument {
        let hosts = world.hosts.enumerated().map { "    \($1.name): {address: \($1.address), role: \($0 < voters ? "voter" : "spare")}\n" }
        let text =
            "metadata: {name: \(World.name), uid: \"\(World.uid)\"}\nspec:\n  hosts:\n\(hosts.joined())  tuning: {snapshotEntries: 10000}\n"
            // An eviction or a removal may leave no host to add.
            + "  policy: {minTolerance: 0}\n"
            + (world.dice.oneIn(3) ? "  auth: {enabled: true}\n" : "")
        return try! InventoryDocument(parsing: text)
    }

    func run() async {
        let voters = world.dice.pick([3, 3, 3, 3, 3, 5, 1])!
        world.hosts = (1...voters + 2).map { SimulatedHost(world, name: "kv\($0)", address: "10.0.0.\($0)", uid: World.uid) }
        world.foreignHosts = [SimulatedHost(world, name: "kv2", address: "10.9.0.2", uid: String(repeating: "f", count: 32))]
        let file = document(voters: voters)
        operators = [Workstation(.operator(""), file), Workstation(.operator("alice"), file)]
        world.scheduler.spawn { await self.background() }
        if world.dice.oneIn(10) { Liar(world.hosts[0]).attackAdoption() }
        if !world.dice.oneIn(5) {
            await execute(.remedy(.apply), SimulatedProcess(world, operators[0]))
            if world.timelines.first?.tolerance(world.hosts) != (voters - 1) / 2 {
                world.violation("the bootstrap failed without any fault")
            }
        }
        if voters >= 3, !world.timelines.isEmpty, world.dice.oneIn(12) { await replaceFaultyHost() } else { await injectFaults(voters) }
        await endFaults()
        await followAdvice()
        isFinished = true
    }

    /// Clients write, backups are taken, and agents exchange records.
    func background() async {
        while !isFinished {
            await world.scheduler.sleep(.seconds(10))
            for cluster in world.timelines {
                guard let host = cluster.settle(world.hosts).first(where: \.admitsClients) else { continue }
                (cluster.revision, cluster.clientWrites) = (cluster.revision + 1, cluster.clientWrites + 1)
                cluster.settle(world.hosts)
                if host.liar == nil, world.dice.oneIn(4) { world.backup = host.disk }
            }
            for host in world.honestHosts where host.isResponsive {
                // As in the agent, a record that cannot be read or verified is skipped.
                if let other = world.dice.pick(world.hosts), other.isResponsive, !other.isPartitioned, !host.isPartitioned,
                    let record = try? other.acceptor().record(), record != (try? host.acceptor().record())
                {
                    _ = try? host.acceptor().learn(record.signed)
                }
                host.maintain()
            }
        }
    }

    /// One faulty host, and nothing else, must not prevent its own replacement.
    private func replaceFaultyHost() async {
        let (host, spare) = (world.hosts[world.dice.below(3)], world.hosts.last!)
        [{ host.isStateDiskFull = true }, { host.powerOff() }, { host.isAgentRunning = false }, { host.areDisksUnreadable = true }][
            world.dice.below(4)]()
        host.restartAgentIfRunning()
        world.faultCount += 1
        if let error = await execute(.remedy(.replace(host: host.name, with: spare.name)), SimulatedProcess(world, operators[0])) {
            world.violation("one faulty host blocked its own replacement: \(error)")
        }
    }

    // MARK: Faults

    private func injectFaults(_ voters: Int) async {
        world.injectsFaults = true
        world.messageLossRate = world.dice.pick([0, 0, 0, 400, 60])!
        if voters >= 3, world.dice.oneIn(4) {
            let host = world.hosts[world.dice.below(4)]
            host.liar = Liar(host)
            world.trace("\(host.name) lies")
        }
        for _ in 0..<2 + world.dice.below(5) where world.failure == nil {
            let machine = operators[world.dice.below(2)]
            if world.dice.oneIn(3) { makeMistake(machine) }
            if world.dice.oneIn(2) { injectFault() }
            if let liar = world.hosts.compactMap(\.liar).first, let victim = world.dice.pick(world.honestHosts) {
                await liar.attack(victim)
            }
            start(randomCommand(machine), on: machine)
            // Faults strike in the middle of the command, too.
            await world.scheduler.sleep(.milliseconds(world.dice.below(1_500)))
            if world.dice.oneIn(3) { injectFault() }
            await world.scheduler.sleep(.milliseconds(world.dice.pick([5, 500, 20_000, 60_000])!))
            if world.dice.oneIn(2) { await status(operators[world.dice.below(2)]) }
        }
    }

    private func start(_ command: Command, on machine: Workstation) {
        let process = SimulatedProcess(world, machine)
        process.confirms = !world.dice.oneIn(10)
        if world.dice.oneIn(2) { process.callsUntilFault = 1 + world.dice.below(130) }
        if world.dice.oneIn(2) { process.pauseLength = .seconds(1 + world.dice.below(120)) }
        running += 1
        world.scheduler.spawn {
            await self.execute(command, process)
            self.running -= 1
        }
    }

    private func injectFault() {
        let (host, machine) = (world.dice.pick(world.hosts)!, world.dice.pick(operators)!)
        let skew = Int64(world.dice.pick([-3_600, 25 * 86_400])!) * 1_000_000_000
        let faults: [(name: String, inject: () -> Void, heal: () -> Void)] = [
            ("power loss", host.powerOff, host.powerOn),
            (
                "destruction",
                {
                    host.powerOff(); host.isDestroyed = true
                }, {}
            ),
            ("reinstallation", { if host.isPoweredOn { host.reinstall() } }, {}),
            ("agent crash", { host.isAgentRunning = false }, host.restartAgent),
            ("server stop", host.stopServer, {}),
            ("partition", { host.isPartitioned = true }, { host.isPartitioned = false }),
            ("lost link to the operator", { machine.cutOff.insert(host.name) }, { machine.cutOff.remove(host.name) }),
            (
                "lost links to the operator", { machine.cutOff = Set(self.world.hosts.map(\.name)).subtracting([host.name]) },
                { machine.cutOff = [] }
            ),
            ("full state disk", { host.isStateDiskFull = true }, { host.isStateDiskFull = false }),
            (
                "unreadable disks",
                {
                    host.areDisksUnreadable = true; host.restartAgentIfRunning()
                }, { host.areDisksUnreadable = false }
            ),
            (
                "lost state directory",
                {
                    (host.files[.record], host.files[.promise]) = (nil, nil); host.restartAgentIfRunning()
                }, {}
            ),
            ("clock jump", { host.clockOffset = skew }, {}),
            ("operator's clock jump", { machine.clockOffset = skew }, { machine.clockOffset = 0 }),
            ("unreadable disks everywhere, and a new laptop", { self.makeAllDisksUnreadable(machine) }, {}),
        ]
        let fault = faults[world.dice.below(faults.count)]
        world.trace("FAULT: \(fault.name) of \(host.name)")
        func apply(_ change: () -> Void) {
            change()
            (world.faultCount, world.version) = (world.faultCount + 1, world.version + 1)
        }
        apply(fault.inject)
        if world.dice.oneIn(2) { world.scheduler.after(.seconds(1 + world.dice.below(40))) { apply(fault.heal) } }
    }

    private func makeAllDisksUnreadable(_ machine: Workstation) {
        machine.record = nil
        for host in world.hosts {
            host.areDisksUnreadable = true
            host.stopServer()
            host.restartAgentIfRunning()
        }
    }

    private func edit(_ machine: Workstation, _ old: String, _ new: String) {
        // An edit that makes the file invalid is not made.
        if let changed = try? InventoryDocument(parsing: machine.file.text.replacing(old, with: new)) { machine.file = changed }
    }

    private func makeMistake(_ machine: Workstation) {
        switch world.dice.below(4) {
        case 0: machine.record = nil
        case 1: machine.file = operators[world.dice.below(2)].file
        case 2: edit(machine, "10.0.0.2,", "10.9.0.2,")
        default: if let host = world.dice.pick(world.hosts), host.disk != nil { host.disk?.cluster.members.removeAll { $0.isLearner } }
        }
        world.version += 1
    }

    private func randomCommand(_ machine: Workstation) -> Command {
        let inventory = machine.file.inventory
        let (voter, spare) = (
            world.dice.pick(inventory.voters)!.name, world.dice.pick(inventory.hosts.filter { $0.role == .spare })?.name ?? "kv1"
        )
        if world.hosts.contains(where: { (try? $0.acceptor().record())?.openOperation != nil }), !world.dice.oneIn(3) {
            return world.dice.oneIn(2) ? .resume : .abort
        }
        switch world.dice.below(20) {
        case 0...5: return .remedy(.replace(host: voter, with: spare))
        case 6: return .add(inventory.hosts.filter { $0.role == .spare }.map(\.name))
        case 7: return .remedy(.remove(hosts: [voter]))
        case 8: return .remedy(.rebuild(host: voter))
        case 9: return .restart
        case 10: return .remedy(.renewCertificates(host: voter))
        case 11: return .remedy(.recover)
        case 12: return world.dice.pick([.remedy(.restore), .decommission, .restoreQuarantine(voter), .pause])!
        case 13: return .evict(world.hosts.first { $0.liar != nil }?.name ?? voter)
        case 14: return .unattended(adding: inventory.hosts.filter { $0.role == .spare }.map(\.name))
        case 15:
            let host = world.host(voter)
            edit(machine, host.address + ",", "10.0.1.\(voter.dropFirst(2)),")
            host.address = "10.0.1.\(voter.dropFirst(2))"
            host.stopServer()
            (host.enrolledAddress, world.faultCount, world.version) = (host.address, world.faultCount + 1, world.version + 1)
            host.restartAgentIfRunning()
            return .remedy(.apply)
        case 16:
            edit(machine, "snapshotEntries: 10000", "snapshotEntries: 20000")
            return .remedy(.apply)
        default: return .remedy(.apply)
        }
    }

    private func endFaults() async {
        world.injectsFaults = false
        for host in world.hosts {
            (host.isPartitioned, host.areDisksUnreadable) = (false, false)
            host.powerOn()
        }
        for machine in operators { (machine.cutOff, machine.clockOffset) = ([], 0) }
        (world.faultCount, world.version) = (world.faultCount + 1, world.version + 1)
        while running > 0 { await world.scheduler.sleep(.seconds(10)) }
        await world.scheduler.sleep(.seconds(45))
        world.trace("THE FAULTS HAVE ENDED")
    }

    // MARK: Commands

    @discardableResult
    func execute(_ command: Command, _ process: SimulatedProcess) async -> OperationError? {
        world.trace("$ \(process.machine.principal): \(command)")
        var failure: OperationError?
        do { try await command.run(process, self) } catch { failure = OperationError(error) }
        world.trace("$ \(process.machine.principal): \(command) ended: \(failure?.text ?? "ok")")
        statistics["\(command.name) \(failure.map { "\($0.kind)" } ?? "ok")", default: 0] += 1
        if failure?.text.isPoisoned == true { world.violation("a host's advice was printed") }
        return failure
    }

    @discardableResult
    func status(_ machine: Workstation) async -> (report: ClusterReport, view: ClusterView)? {
        let (process, version, began) = (SimulatedProcess(world, machine), world.version, world.hosts.map(\.isServerReady))
        guard let coordinator = try? process.coordinator() else { return nil }
        let view = await coordinator.reader.observe(.full)
        var report = ClusterReport(machine.file.inventory, view, file: Remedy.defaultFile, now: process.wall)
        if world.defect == .ignoreStoppedOperation, report.reasons.count == 1, view.record?.openOperation != nil { report.level = .healthy }
        if world.defect == .ignoreMissingVoters, report.reasons.allSatisfy({ $0.contains("voters that its inventory") }) {
            report.level = .healthy
        }
        if world.defect == .noRecoveryAdvice { report.remedies.removeAll { $0 == .recover || $0 == .restore } }
        world.trace("$ status\n\(report.text)")
        if report.text.isPoisoned { world.violation("a host's advice was printed") }
        if version == world.version, began == world.hosts.map(\.isServerReady) { world.check(report, view) }
        return (report, view)
    }
}

extension SimulatedHost {
    fileprivate func restartAgentIfRunning() { if isAgentRunning { restartAgent() } }
}
