// A year without an operator. Each episode injects faults that leave a majority alive, disturbs the repair, and waits until the agents have
// restored the full fault tolerance. The quorum must never be lost. The time between episodes is skipped.

import Advice
import Agent
import AgentProtocol
import Inventory
import Operations
import Rules

final class UnattendedYear: @unchecked Sendable {
    private static let graceSeconds = 120

    private let world: World
    private var cluster: RaftModel { world.timelines[0] }
    private var size = 3
    private var injected = 0
    /// Repairs that are still scheduled, and those for the end of the episode.
    private var timers = 0
    private var deferred: [() -> Void] = []
    private var awaySeconds: [UInt64: Int] = [:]

    init(_ world: World) { self.world = world }

    private var voters: [SimulatedHost] { cluster.connected(world.hosts).filter { cluster.voters.contains($0.disk?.member ?? 0) } }
    private var record: VerifiedRecord? { voters.compactMap { $0.record }.max { $0.sequence < $1.sequence } }
    private var spares: [SimulatedHost] { world.hosts.filter { $0.isPoweredOn && !cluster.voters.contains($0.disk?.member ?? 0) } }

    func run(faults: Int) async {
        size = world.dice.pick([3, 3, 5])!
        var layout = Layout(voters: size, spares: 4, hasAuthentication: true)
        layout.policy = "autoReplace: on, replaceAfter: \(Self.graceSeconds)s, replaceInterval: 3m, leaderZone: z1"
        let user = Operator(world: world, machine: Workstation(.operator(""), world.build(layout)))
        if let error = await user.run(.remedy(.apply)) { return world.violation("\(error)") }
        (world.injectsFaults, world.pausesCalls) = (true, true)

        while injected < faults, !world.hasEnded {
            await episode()
            // A short run has a shorter year, because each skip takes a round of the agents.
            while world.skippedDays < min(365 * injected / faults, 4 * injected), !world.hasEnded {
                await world.skip(days: 2, keepingCertificatesOf: voters)
            }
        }
        (world.injectsFaults, world.pausesCalls, world.messageLossRate) = (false, false, 0)
        await checkEnding(user)
    }

    private func episode() async {
        world.messageLossRate = world.dice.pick([0, 0, 400])!
        if injected == 0 || world.dice.oneIn(10) { await accuse(by: world.dice.pick(voters)!) }
        guard !world.hasEnded else { return }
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
            && record?.joining == [] && world.hosts.allSatisfy { !$0.isResponsive || $0.maintenance?.isShutdownPending != true }
    }

    private func wait(_ what: String, until isDone: () -> Bool) async {
        for _ in 0..<7_200 where !world.hasEnded {
            if isDone() { return }
            await world.scheduler.sleep(.seconds(1))
            tick()
        }
        world.violation("waited two hours for \(what): \(voters.flatMap { $0.maintenance?.findings.map(\.text) ?? [] })")
    }

    /// Plays logind, and checks the invariants.
    private func tick() {
        for host in world.hosts where host.isResponsive && host.maintenance?.isShutdownPending == true {
            guard host.maintenance?.mayShutDown == true else { continue }
            world.trace("\(host.name) shuts down")
            host.storage.syncAll()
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
        world.noteFault(fault, of: host)
        injected += 1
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
            host.loseData()
        case 4:
            count("full disk", host)
            host.stopServer()
            host.storage.isStateDiskFull = true
            deferred.append { host.storage.isStateDiskFull = false }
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
        for one in world.dice.oneIn(2) ? [host] : voters { one.maintenance?.isShutdownPending = true }
    }

    /// Takes no voter away.
    private func disturb() {
        guard let host = voters.first(where: { record?.openOperation?.owner == "agent:\($0.name)" }) ?? world.dice.pick(voters) else {
            return
        }
        switch world.dice.below(4) {
        case 0:
            count("agent crash", host)
            host.stopAgent()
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
        guard let process = host.process, let record = host.record, let victim = voters.first(where: { $0 !== host }),
            let spare = spares.first
        else { return }
        count("false accusation", host)
        let action = MaintenanceAction.replace(Replacement(old: victim.name, new: spare.name))
        let access = process.clusterAccess
        if let coordinator = try? access.coordinator(record.inventory, at: Remedy.defaultFile, uid: world.uid, known: record) {
            try? await MaintenanceSteps.run(action, coordinator, coordinator.reader.observe(.full))
        }
        if self.record?.operation?.maintenance == action, !world.replaceable.contains(victim.disk?.member ?? 0) {
            world.violation("the hosts began to replace \(victim.name) on the word of \(host.name)")
        }
    }

    /// The data is intact, an operator can still verify the record, and the last spare's loss is reported before it matters.
    private func checkEnding(_ user: Operator) async {
        guard !world.hasEnded else { return }
        if world.timelines.count != 1 || voters.contains(where: { $0.disk?.revision != cluster.revision }) {
            world.violation("acknowledged writes were lost")
        }
        await user.status()
        if Set(user.machine.inventory.voters.map(\.name)) != Set(voters.map(\.name)) {
            world.violation("the unchanged inventory file stands for other voters")
        }
        for spare in spares { spare.powerOff() }
        await wait("the warning that no spare is left") {
            voters.contains { $0.maintenance?.findings.contains { $0.problem == .healingBlocked && $0.text.contains("no spare") } == true }
        }
    }
}
