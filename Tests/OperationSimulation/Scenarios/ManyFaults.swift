// One seed: a cluster, two operators who run commands and make mistakes, and faults. When the faults end, an operator follows the printed
// remedies, which must lead to a healthy cluster that still has its data.

import Advice
import AgentProtocol
import Inventory
import Operations
import RecoveryModel
import Rules

final class ManyFaults: @unchecked Sendable {
    private static let commandsMax = 60

    private let world: World
    private let operators: [Operator]
    private var running = 0

    init(_ world: World) {
        var layout = Layout()
        layout.voters = world.dice.pick([3, 3, 3, 3, 3, 5, 1])!
        (layout.hasAuthentication, layout.hasSeparateLog) = (world.dice.oneIn(3), world.dice.oneIn(4))
        let file = world.build(layout, withForeignHost: true)
        self.world = world
        world.expectingSuccess("adding an operator") { _ = try world.grant("alice") }
        operators = ["", "alice"].map { Operator(world: world, machine: Workstation(.operator($0), file)) }
    }

    func run() async {
        let voters = world.layout.voters
        if world.dice.oneIn(2) { Liar(world.hosts[0]).attackAdoption() }
        if !world.dice.oneIn(5), let error = await operators[0].run(.remedy(.apply)) {
            world.violation("the bootstrap failed without any fault: \(error)")
        }
        if voters >= 3, !world.timelines.isEmpty, world.dice.oneIn(12) { await replaceFaultyHost() } else { await injectFaults(voters) }
        await endFaults()
        await followAdvice()
    }

    /// One faulty host, and nothing else, must not prevent its own replacement.
    private func replaceFaultyHost() async {
        let (host, spare) = (world.hosts[world.dice.below(3)], world.hosts.last!)
        world.dice.pick([{ host.storage.isStateDiskFull = true }, host.powerOff, host.stopAgent, { host.areDisksUnreadable = true }])!()
        host.restartAgentIfRunning()
        world.faultCount += 1
        if let error = await operators[0].run(.remedy(.replace(host: host.name, with: spare.name))) {
            world.violation("one faulty host blocked its own replacement: \(error)")
        }
    }

    // MARK: Faults

    private func injectFaults(_ voters: Int) async {
        (world.injectsFaults, world.pausesCalls) = (true, true)
        world.messageLossRate = world.dice.pick([0, 0, 0, 400, 60])!
        if voters >= 3, world.dice.oneIn(3) {
            let host = world.hosts[world.dice.below(4)]
            host.liar = Liar(host)
            world.trace("\(host.name) lies")
        }
        for index in 0..<2 + world.dice.below(5) where !world.hasEnded {
            let user = operators[world.dice.below(2)]
            if world.dice.oneIn(3) { makeMistake(user.machine) }
            if index == 1 || world.dice.oneIn(3) { injectFault(isRotating: index == 1) }
            if let liar = world.hosts.compactMap(\.liar).first, let victim = world.dice.pick(world.honestHosts) {
                await liar.attack(victim)
            }
            if world.dice.oneIn(3) {
                world.dice.pick(world.hosts)!.fileFault = FileFault(
                    kind: world.dice.pick(FileFault.Kind.allCases.filter { $0 != .stop })!, countdown: world.dice.below(120))
            }
            start(randomCommand(user.machine), by: user)
            // Faults strike in the middle of the command, too.
            await world.scheduler.sleep(.milliseconds(world.dice.below(1_500)))
            if world.dice.oneIn(3) { injectFault() }
            await world.scheduler.sleep(.milliseconds(world.dice.pick([5, 500, 20_000, 60_000])!))
            if world.dice.oneIn(2) { await operators[world.dice.below(2)].status() }
        }
    }

    private func start(_ command: Command, by user: Operator) {
        let process = user.newProcess()
        process.confirms = !world.dice.oneIn(10)
        if world.dice.oneIn(2) { process.callsUntilFault = 1 + world.dice.below(130) }
        if world.dice.oneIn(2) { process.pauseLength = .seconds(1 + world.dice.below(120)) }
        running += 1
        world.scheduler.spawn {
            await user.run(command, in: process)
            self.running -= 1
        }
    }

    private func injectFault(isRotating: Bool = false) {
        let (host, machine) = (world.dice.pick(world.hosts)!, world.dice.pick(operators)!.machine)
        let skew = Int64(world.dice.pick([-3_600, 25 * 86_400])!) * 1_000_000_000
        let faults: [(name: String, inject: () -> Void, heal: () -> Void)] = [
            ("power loss", host.powerOff, host.powerOn),
            ("destruction", host.destroy, {}),
            ("destruction of a site", { for one in self.world.hosts[1...2] { one.destroy() } }, {}),
            ("reinstallation", { if host.isPoweredOn { host.install() } }, {}),
            ("agent crash", host.stopAgent, host.restartAgent),
            ("server stop", host.stopServer, {}),
            ("partition", { host.isPartitioned = true }, { host.isPartitioned = false }),
            ("lost link to the operator", { machine.cutOff.insert(host.name) }, { machine.cutOff.remove(host.name) }),
            (
                "lost links to the operator", { machine.cutOff = Set(self.world.hosts.map(\.name)).subtracting([host.name]) },
                { machine.cutOff = [] }
            ),
            ("full state disk", { host.storage.isStateDiskFull = true }, { host.storage.isStateDiskFull = false }),
            (
                "unreadable disks",
                {
                    host.areDisksUnreadable = true; host.restartAgentIfRunning()
                }, { host.areDisksUnreadable = false }
            ),
            (
                "lost state directory",
                {
                    host.loseStateDirectory(); host.restartAgentIfRunning()
                }, {}
            ),
            ("clock jump", { host.clockOffset = skew }, {}),
            ("operator's clock jump", { machine.clockOffset = skew }, { machine.clockOffset = 0 }),
            ("unreadable disks everywhere, and a new laptop", { self.makeAllDisksUnreadable(machine) }, {}),
        ]
        let fault = faults[isRotating ? world.rotating(among: faults.count) : world.dice.below(faults.count)]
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
        case 1: machine.file = operators[world.dice.below(2)].machine.file
        case 2: edit(machine, "10.0.0.2,", "10.9.0.2,")
        default: if let host = world.dice.pick(world.hosts), host.disk != nil { host.disk?.cluster.members.removeAll { $0.isLearner } }
        }
        world.version += 1
    }

    private func randomCommand(_ machine: Workstation) -> Command {
        let inventory = machine.inventory
        let (voter, spare) = (
            world.dice.pick(inventory.voters)!.name, world.dice.pick(inventory.hosts.filter { $0.role == .spare })?.name ?? "kv1"
        )
        if world.hosts.contains(where: { $0.record?.openOperation != nil }), !world.dice.oneIn(3) {
            return world.dice.oneIn(2) ? .remedy(.resume(operation: nil)) : .remedy(.abort(operation: nil))
        }
        switch world.dice.below(20) {
        case 0...5: return .remedy(.replace(host: voter, with: spare))
        case 6: return .add(inventory.hosts.filter { $0.role == .spare }.map(\.name))
        case 7: return .remedy(.remove(hosts: [voter]))
        case 8: return .remedy(.rebuild(host: voter))
        case 9: return .remedy(.restart(host: nil))
        case 10: return .remedy(.renewCertificates(host: voter))
        case 11: return .remedy(.recover)
        case 12: return .remedy(world.dice.pick([.restore, .decommission, .restoreQuarantine(host: voter, entry: ""), .pause])!)
        case 13: return .remedy(.evict(host: world.hosts.first { $0.liar != nil }?.name ?? voter))
        case 14: return .unattended(adding: inventory.hosts.filter { $0.role == .spare }.map(\.name))
        case 15:
            let host = world.host(voter)
            edit(machine, host.address + ",", "10.0.1.\(voter.dropFirst(2)),")
            host.address = "10.0.1.\(voter.dropFirst(2))"
            host.stopServer()
            world.noteFault("new address", of: host)
            host.enroll()
            return .remedy(.apply)
        case 16:
            edit(machine, "snapshotEntries: 10000", "snapshotEntries: 20000")
            return .remedy(.apply)
        default: return .remedy(.apply)
        }
    }

    private func endFaults() async {
        (world.injectsFaults, world.pausesCalls) = (false, false)
        for host in world.hosts {
            (host.isPartitioned, host.areDisksUnreadable, host.fileFault) = (false, false, nil)
            host.powerOn()
        }
        for machine in operators.map(\.machine) { (machine.cutOff, machine.clockOffset) = ([], 0) }
        (world.faultCount, world.version) = (world.faultCount + 1, world.version + 1)
        while running > 0 { await world.scheduler.sleep(.seconds(10)) }
        await world.scheduler.sleep(.seconds(45))
        world.trace("THE FAULTS HAVE ENDED")
    }

    // MARK: Advice

    /// Runs the remedies that `covey status` and failed commands print. Of those that were tried least often, it takes the first.
    private func followAdvice() async {
        let user = operators[0]
        var (advised, attempts, reasons): ([Remedy], [Remedy: Int], [String]) = ([], [:], [])
        var (liar, commands, waits) = (world.hosts.first { $0.liar != nil }, 0, 0)
        while commands < Self.commandsMax, waits < 90, !world.hasEnded {
            if let host = liar, (commands + waits) % 5 == 0 {
                let error = await user.run(.remedy(.evict(host: host.name))).map(OperationError.init)
                // Without a record there is no cluster to evict it from, and the operator reinstalls it.
                if error?.kind == .usage || user.machine.record?.activeMembership == nil {
                    host.liar = nil
                    host.install()
                }
                if error == nil || host.liar == nil { (liar, advised) = (nil, []) } else { advised += user.remedies(in: error?.text ?? "") }
            }
            let (report, view) = await user.status()
            if report.level == .healthy, report.runningOperation == nil, liar == nil { return await checkOutcome(view) }
            reasons = [report.level.name] + report.reasons
            let general: [Remedy] = view.record?.activeMembership == nil && view.record?.openOperation == nil ? [.apply] : []
            let offered = advised + general + user.remedies(in: report.heading)
            guard let remedy = offered.min(by: { attempts[$0.kind] ?? 0 < attempts[$1.kind] ?? 0 }) else {
                waits += 1
                await world.scheduler.sleep(.seconds(10))
                continue
            }
            (commands, attempts[remedy.kind]) = (commands + 1, attempts[remedy.kind, default: 0] + 1)
            // Nobody enrolls a compromised host without reinstalling it.
            if let host = liar, remedy == .enroll(host: host.name) {
                host.liar = nil
                host.install()
                liar = nil
            }
            let error = await user.run(.remedy(remedy))
            advised = error.map { applicableRemedies(in: "\($0)", user) + advised.filter { $0 != remedy && $0 == $0.kind } } ?? []
            await world.scheduler.sleep(.seconds(6))
        }
        world.violation("the remedies do not converge: \(reasons)")
    }

    /// A refusal offers an enrollment if a host has moved, and the inventory in effect if the file is outdated. The operator knows which.
    private func applicableRemedies(in refusal: String, _ user: Operator) -> [Remedy] {
        let remedies = user.remedies(in: refusal)
        let hasCurrentAddress = world.hosts.contains { host in
            remedies.contains(.enroll(host: host.name))
                && user.machine.inventory.hosts.contains { $0.name == host.name && $0.address == host.address }
        }
        return remedies.filter { $0 != .pull || !hasCurrentAddress }
    }

    private func checkOutcome(_ view: ClusterView) async {
        world.checkNothingWasLost(view)
        guard world.rotating(among: 8) == 3 else { return }
        // Two months pass without an operator.
        let members = world.honestHosts.filter { view.ledger?.member(named: $0.name) != nil }
        for _ in 0..<30 { await world.skip(days: 2, keepingCertificatesOf: members) }
    }
}

extension Remedy {
    /// Without the operation's ID, which is new at every attempt.
    fileprivate var kind: Remedy {
        switch self {
        case .resume: .resume(operation: nil)
        case .abort: .abort(operation: nil)
        default: self
        }
    }
}

extension SimulatedHost {
    fileprivate func restartAgentIfRunning() { if isResponsive { restartAgent() } }
}
