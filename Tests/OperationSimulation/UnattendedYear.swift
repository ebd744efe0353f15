// A year without an operator. Each episode injects faults that leave a majority alive, disturbs the repair, and waits until the agents have
// restored the full fault tolerance. The quorum must never be lost. The time between episodes is skipped.

import Advice
import AgentProtocol
import Inventory
import Operations
import Planner

final class UnattendedYear: @unchecked Sendable {
    private static let graceSeconds = 120

    private let scenario: Scenario
    private var world: World { scenario.world }
    private var cluster: RaftModel { world.timelines[0] }
    private var size = 3
    private var injected = 0
    /// Repairs that are still scheduled, and those for the end of the episode.
    private var timers = 0
    private var deferred: [() -> Void] = []
    private var awaySeconds: [UInt64: Int] = [:]

    init(_ scenario: Scenario) { self.scenario = scenario }

    private var voters: [SimulatedHost] { cluster.connected(world.hosts).filter { cluster.voters.contains($0.disk?.member ?? 0) } }
    private var record: VerifiedRecord? { voters.compactMap { try? $0.acceptor().record() }.max { $0.sequence < $1.sequence } }
    private var spares: [SimulatedHost] { world.hosts.filter { $0.isPoweredOn && !cluster.voters.contains($0.disk?.member ?? 0) } }

    func run(faults: Int) async {
        size = world.dice.pick([3, 3, 5])!
        world.hosts = (1...size + 6).map { SimulatedHost(world, name: "kv\($0)", address: "10.0.0.\($0)", uid: World.uid) }
        let hosts = world.hosts.enumerated().map {
            "    \($1.name): {address: \($1.address), zone: z\($0 % 3), role: \($0 < size ? "voter" : "spare")}\n"
        }
        let text =
            "metadata: {name: \(World.name), uid: \"\(World.uid)\"}\nspec:\n  hosts:\n\(hosts.joined())  auth: {enabled: true}\n"
            + "  policy: {autoReplace: on, replaceAfter: \(Self.graceSeconds)s, replaceInterval: 3m, leaderZone: z1}\n"
        let machine = Workstation(.operator(""), try! InventoryDocument(parsing: text))
        if let error = await scenario.execute(.remedy(.apply), SimulatedProcess(world, machine)) { return world.violation("\(error)") }
        (world.runsSelfHealing, world.injectsFaults) = (true, true)
        for host in world.hosts { host.restartAgent() }
        world.scheduler.spawn { await self.scenario.background() }
        while injected < faults, world.failure == nil {
            await episode()
            while world.skippedDays < 365 * injected / faults {
                world.skippedDays += 1
                for host in world.hosts { host.maintain() }
            }
            if let host = voters.first(where: { $0.certificateExpiry ?? 0 < world.wall / 1_000_000_000 }) {
                world.violation("the certificates of \(host.name) have expired")
            }
        }
        (world.injectsFaults, world.messageLossRate) = (false, 0)
        await checkEnding(machine)
        (world.runsSelfHealing, scenario.isFinished) = (false, true)
    }

    private func episode() async {
        world.messageLossRate = world.dice.pick([0, 0, 400])!
        if world.dice.oneIn(10) { await accuse(by: world.dice.pick(voters)!) }
        for _ in 0...world.dice.below(size / 2) { injectFault(world.dice.pick(voters)!) }
        if world.dice.oneIn(2) {
            // The second fault strikes at any time, or just when an operation has begun.
            var left = world.dice.below(2 * Self.graceSeconds)
            await wait("nothing") {
                left -= 1
                return left < 0 || record?.openOperation != nil
            }
            await world.scheduler.sleep(.milliseconds(world.dice.below(500)))
            disturb()
        }
        await wait("the cluster to heal") { isHealed }
        for repair in exchange(&deferred, with: []) { repair() }
    }

    private var isHealed: Bool {
        timers == 0 && voters.count == size && cluster.members.count == size && !cluster.hasNoSpaceAlarm && record?.openOperation == nil
            && record?.joining == [] && world.hosts.allSatisfy { !$0.isResponsive || $0.controller?.isShutdownPending != true }
    }

    private func wait(_ what: String, until isDone: () -> Bool) async {
        for _ in 0..<7_200 where world.failure == nil {
            if isDone() { return }
            await world.scheduler.sleep(.seconds(1))
            tick()
        }
        world.violation("waited two hours for \(what): \(voters.flatMap { $0.controller?.findings.map(\.text) ?? [] })")
    }

    /// Plays logind, and checks the invariants.
    private func tick() {
        for host in world.hosts where host.isResponsive && host.controller?.isShutdownPending == true {
            guard host.controller?.mayShutDown == true || world.defect == .uncoordinatedReboots else { continue }
            world.trace("\(host.name) shuts down")
            host.powerOff()
            after(5 + world.dice.below(60), host.powerOn)
        }
        if cluster.tolerance(world.hosts) < 0 { world.violation("the quorum was lost") }
        let present = cluster.connected(world.hosts).compactMap(\.disk?.member)
        awaySeconds = Dictionary(
            uniqueKeysWithValues: cluster.members.map { ($0.id, present.contains($0.id) ? 0 : awaySeconds[$0.id, default: 0] + 1) })
        // Agents sample, and a probe of a dead host takes a few seconds.
        for (id, seconds) in awaySeconds where seconds > Self.graceSeconds - 20 { world.replaceable.insert(id) }
    }

    private func after(_ seconds: Int, _ repair: @escaping () -> Void) {
        timers += 1
        world.scheduler.after(.seconds(seconds), repair)
        // An outage that follows at once would rightly look like the same one.
        world.scheduler.after(.seconds(seconds + 30)) { self.timers -= 1 }
    }

    private func count(_ fault: String, _ host: SimulatedHost) {
        world.trace("FAULT: \(fault) of \(host.name)")
        scenario.statistics[fault, default: 0] += 1
        (injected, world.faultCount) = (injected + 1, world.faultCount + 1)
    }

    /// Takes at most this voter away.
    private func injectFault(_ host: SimulatedHost) {
        let duration = 5 + world.dice.below(2 * Self.graceSeconds)
        switch world.dice.below(9) {
        case 0:
            count("death", host)
            host.powerOff()
            host.isDestroyed = world.hosts.count { !$0.isDestroyed } > size + 3 && world.dice.oneIn(10)
            deferred.append(host.powerOn)
        case 1:
            count("power loss", host)
            host.powerOff()
            after(duration, host.powerOn)
        case 2:
            count("partition", host)
            host.isPartitioned = true
            after(duration) { host.isPartitioned = false }
        case 3:
            count("lost data", host)
            host.stopServer()
            host.disk = nil
        case 4:
            count("full disk", host)
            host.stopServer()
            host.isStateDiskFull = true
            deferred.append { host.isStateDiskFull = false }
        case 5:
            count("full store", host)
            (cluster.historyBytes, cluster.hasNoSpaceAlarm) = (8 << 30, true)
        case 6:
            count("fragmentation", host)
            host.disk?.freeBytes = 1 << 30
        default: requestReboots(host)
        }
    }

    private func requestReboots(_ host: SimulatedHost) {
        count("reboots", host)
        for one in world.dice.oneIn(2) ? [host] : voters { one.controller?.isShutdownPending = true }
    }

    /// Takes no voter away.
    private func disturb() {
        guard let host = voters.first(where: { record?.openOperation?.owner == "agent:\($0.name)" }) ?? world.dice.pick(voters) else {
            return
        }
        switch world.dice.below(4) {
        case 0:
            count("agent crash", host)
            host.isAgentRunning = false
            after(1 + world.dice.below(200), host.restartAgent)
        case 1:
            guard let spare = spares.first(where: { record?.joining.contains($0.name) == true }) ?? world.dice.pick(spares) else { return }
            count("death of a spare", spare)
            spare.powerOff()
            deferred.append(spare.powerOn)
        case 2:
            count("clock jump", host)
            host.clockOffset = Int64(world.dice.pick([-3_600, 25 * 86_400])!) * 1_000_000_000
            deferred.append { host.clockOffset = 0 }
        default: requestReboots(host)
        }
    }

    /// One host proposes to replace a member that is alive.
    private func accuse(by host: SimulatedHost) async {
        guard let coordinator = try? host.agentProcess()?.coordinator(), let victim = voters.first(where: { $0 !== host }),
            let spare = spares.first
        else { return }
        count("false accusation", host)
        let action = MaintenanceAction.replace(Replacement(old: victim.name, new: spare.name))
        try? await MaintenanceSteps.run(action, coordinator, coordinator.reader.observe(.full))
        if record?.operation?.maintenance == action, !world.replaceable.contains(victim.disk?.member ?? 0) {
            world.violation("the hosts began to replace \(victim.name) on the word of \(host.name)")
        }
    }

    /// The data is intact, an operator can still verify the record, and the last spare's loss is reported before it matters.
    private func checkEnding(_ machine: Workstation) async {
        guard world.failure == nil else { return }
        scenario.statistics["replacements"] = record?.removedMembers.count
        if world.timelines.count != 1 || voters.contains(where: { $0.disk?.revision != cluster.revision }) {
            world.violation("acknowledged writes were lost")
        }
        await scenario.execute(.remedy(.pull), SimulatedProcess(world, machine))
        if Set(machine.file.inventory.voters.map(\.name)) != Set(voters.map(\.name)) { world.violation("covey pull has other voters") }
        for spare in spares { spare.powerOff() }
        await wait("the warning that no spare is left") {
            voters.contains { $0.controller?.findings.contains { $0.problem == .healingBlocked && $0.text.contains("no spare") } == true }
        }
    }
}
