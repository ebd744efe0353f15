// The operator's commands, as the command line runs them.

import Advice
import AgentProtocol
import Digest
import IO
import Inventory
import Operations
import Primitives
import RecoveryModel
import Rules

/// Most commands are also remedies.
enum Command {
    case remedy(Remedy)
    case add([String])
    case drain(String)
    /// To the binary at this path on the operator's machine.
    case upgrade(String)
    case reboot(String)
    /// Configuration management puts an inventory with more voters on every host.
    case unattended(adding: [String])

    var name: String {
        guard case .remedy(let remedy) = self else { return String("\(self)".prefix { $0 != "(" }) }
        return Mirror(reflecting: remedy).children.first?.label ?? remedy.description
    }
}

struct CommandRunner {
    private let world: World
    private let machine: Workstation
    private let process: SimulatedProcess
    private let coordinator: Coordinator

    init(_ world: World, _ machine: Workstation, _ process: SimulatedProcess) throws {
        (self.world, self.machine, self.process, coordinator) = (world, machine, process, try process.coordinator())
    }

    func run(_ command: Command) async throws {
        switch command {
        case .remedy(let remedy): try await follow(remedy)
        case .add(let hosts): try await apply { $0.adding = hosts }
        case .upgrade(let path): try await coordinator.run(UpgradeProcedure(to: world.release(at: path), canary: 5, SafetyCheckOverrides()))
        case .drain(let host): try await coordinator.run(HostDrain([host], OperationOptions()))
        case .reboot(let host):
            let view = await coordinator.reader.observe(.full)
            try await coordinator.run(HostReboot(host, view, SafetyCheckOverrides()), view: view)
        case .unattended(let hosts):
            try await coordinator.run(CADistribution())
            // The agents leave the roles that commands have changed as they are, until an operator applies a file that has them.
            if coordinator.document != coordinator.source {
                machine.file = coordinator.document
                _ = try await ApplyProcedure.run(process.coordinator())
            }
            let own = coordinator.inventory
            let file = try coordinator.document.withVoters(Set(own.voters.map(\.name) + hosts)).withGeneration(own.generation + 1)
            for host in world.hosts { try host.storage.put(file.text.utf8, at: SimulatedHost.paths.followedInventory) }
            await process.sleep(.seconds(45))
        }
    }

    private func follow(_ remedy: Remedy) async throws {
        let checks = SafetyCheckOverrides()
        switch remedy {
        case .apply: try await applyFile()
        case .replace(let old, let new): try await apply { ($0.removing, $0.adding) = ([old], [new]) }
        case .add(let host): try await apply { $0.adding = [host] }
        case .rebuild(let host): try await apply { $0.rebuilding = [host] }
        case .remove(let hosts): try await apply { ($0.removing, $0.acceptsEvenCount) = (hosts, true) }
        case .evict(let host): try await HostEviction.run(host, coordinator)
        case .pull: _ = try await coordinator.pull()
        case .adopt: try await coordinator.run(AdoptionProcedure())
        case .decommission: try await coordinator.run(ClusterDecommission())
        case .resume(let id): try await coordinator.resume(id, among: ProcedureRegistry.all)
        case .abort(let id): try await coordinator.abort(id, among: ProcedureRegistry.all)
        case .pause: try await coordinator.run(RecordUpdate(["pause"]) { $0.pauseReason = "maintenance" })
        case .unpause: try await coordinator.run(RecordUpdate(["resume"]) { $0.pauseReason = "" })
        case .restart(let host): try await coordinator.run(RollingRestart(only: host, checks))
        case .moveLeader:
            let view = await coordinator.reader.observe(.full)
            let successor = try MoveLeaderProcedure.successor("", coordinator.checking { try view.activeMembership() }, view)
            try await coordinator.run(MoveLeaderProcedure(to: successor ?? "", checks), view: view)
        case .upgrade: try await coordinator.run(UpgradeProcedure(canary: 5, checks))
        case .rollBack: try await coordinator.run(RollbackProcedure(planningWith: coordinator))
        case .finalize: try await coordinator.run(UpgradeFinalization())
        case .migrate(let engine): try await coordinator.run(EngineMigration(to: engine, checks))
        case .renewCertificates(let host), .repairCertificates(let host):
            try await coordinator.run(CertificateRenewal(host.map { [$0] } ?? coordinator.inventory.voters.map(\.name)))
        case .distributeCAs: try await coordinator.run(CADistribution())
        case .rotateCA(let name, let isCompromised): try await rotate(name.flatMap(CAKind.init) ?? .peer, isCompromised: isCompromised)
        case .backUpNow:
            let view = await coordinator.reader.observe(.health)
            coordinator.agents.exclude(view.unreachable.keys)
            let host = view.agents.keys.min() ?? coordinator.inventory.voters[0].name
            try await coordinator.run(BackupRequest(host: host, archive: [1], pins: false, number: 1), view: view)
        case .planRecovery(let excluded, _): try await recover(excluding: excluded)
        case .restoreBackup: try await restoreBackup()
        case .restoreQuarantine(let host, _):
            let (planner, view) = (RecoveryPlanner(coordinator), await coordinator.reader.observe(.full))
            let entry = try await planner.quarantine(on: host).last?.name ?? "none"
            try await coordinator.run(planner.recovery(from: entry, on: host, view).0, view: view)
        case .enroll(let name?, _): try await enroll(world.host(name))
        case .startAgent(let name, _):
            // An operator who finds the machine switched off switches it on.
            let host = world.host(name)
            host.powerOn()
            host.restartAgent()
            guard host.isResponsive else { throw AgentDoesNotStart() }
        case .synchronizeClock(let name): world.host(name).clockOffset = 0
        case .checkDisk(let name): (world.host(name).storage.isStateDiskFull, world.host(name).areDisksUnreadable) = (false, false)
        default: throw OperationError(text: "that changes nothing")
        }
    }

    private func apply(_ configure: (inout ApplyProcedure.Options) -> Void) async throws {
        var options = ApplyProcedure.Options()
        configure(&options)
        // An operator who is repairing the cluster takes any number of voters.
        options.acceptsEvenCount = options.acceptsEvenCount || !world.injectsFaults
        if try await ApplyProcedure.run(coordinator, options) == .cannotRepair { throw OperationError(.refused, text: "cannot repair") }
    }

    private func applyFile() async throws {
        let file = machine.inventory
        let inEffect = world.hosts.compactMap { $0.record?.inventory.inventory }
        let isStale = !inEffect.isEmpty && inEffect.allSatisfy { file.generation < $0.generation && file.digest != $0.digest }
        defer {
            let removes = process.impact.losses.contains { if case .removeMember = $0 { true } else { false } }
            if isStale, process.holdsLock, removes, world.hosts.allSatisfy(\.isResponsive), !world.mayHaveForked {
                world.violation("an outdated inventory was applied")
            }
        }
        try await apply { _ in }
    }

    private func rotate(_ role: CAKind, isCompromised: Bool) async throws {
        if let obstacle = CARotationProcedure.obstacle(role, coordinator.inventory) { throw OperationError(.refused, text: obstacle) }
        let directory = try world.stateDirectory(on: world.operatorStorage)
        // etcd does not report its clients.
        let waived = Set(world.hosts.map(\.name))
        try await coordinator.run(CARotationProcedure(role, in: directory, quietPeriod: 0, waived: waived, isCompromised: isCompromised))
    }

    /// Enrollment refuses a host of another cluster, and the operator then finds the right address. A destroyed host gets new hardware.
    private func enroll(_ host: SimulatedHost) async throws {
        if let wrong = coordinator.inventory.hosts.first(where: { $0.name == host.name && $0.address != host.address }) {
            let isCurrent = coordinator.inventory.digest == machine.record?.inventory.inventory.digest
            machine.file = try InventoryDocument(parsing: machine.file.text.replacing(wrong.address + ",", with: host.address + ","))
            if isCurrent { machine.file = try machine.file.withGeneration(coordinator.inventory.generation + 1) }
        }
        if host.isDestroyed { host.install() } else { host.enroll() }
        let certificate = try world.clusterCAs().issuedIndex.all(now: 0).filter { $0.owner == host.name }.suffix(1)
        // The command only warns if this fails.
        try? await coordinator.listEnrolledAgents(Array(certificate))
    }

    // MARK: Recovery

    /// An operator who is repairing the cluster knows which host is compromised.
    private func observeForRecovery(excluding excluded: [String] = []) async -> ClusterView {
        coordinator.agents.exclude(excluded + (world.injectsFaults ? [] : world.hosts.filter { $0.liar != nil }.map(\.name)))
        return await coordinator.reader.observe(.full)
    }

    private func recover(excluding excluded: [String]) async throws {
        let (planner, view) = (RecoveryPlanner(coordinator), await observeForRecovery(excluding: excluded))
        guard !planner.hasQuorum(view) else { throw OperationError(.refused, text: "the cluster has quorum") }
        let plan = try planner.plan(await planner.assess(view), view)
        if !world.injectsFaults { world.check(plan, view) }
        try await coordinator.run(planner.recovery(plan, view), view: view)
    }

    private func restoreBackup() async throws {
        let (planner, view) = (RecoveryPlanner(coordinator), await observeForRecovery())
        let voters = coordinator.inventory.voters.map(\.name)
        guard let host = planner.firstHostOfRestore(view) else {
            throw OperationError(
                .refused, text: "no voter's agent is reachable: \(voters.map { Remedy.enroll(host: $0) }.text(file: coordinator.file))")
        }
        var spec = try coordinator.newTimeline(
            on: host, view, bump: RecoveryPlanner.bump(restored: 1, seen: await planner.lastRevision(view) ?? 0, view))
        let file = Array("a backup".utf8)
        try world.operatorStorage.put(file, at: "/backup")
        spec.backup = .init(path: "/backup", sha256: Hexadecimal.encode(SHA256Digest.hash(file)), bytes: UInt64(file.count))
        if view.record == nil { spec.ended = world.backup?.cluster.token ?? "" }
        try await coordinator.run(DisasterRecovery(spec), view: view)
    }
}

/// `systemctl` has reported a failure, or there is no such machine any more.
struct AgentDoesNotStart: Error {}

extension World {
    /// No reachable voter may have more than the chosen one, and a plan that promises no loss must have every acknowledged write.
    fileprivate func check(_ plan: RecoveryPlan, _ view: ClusterView) {
        // A copy's operator may be looking at the original's hosts, and is refused before the plan runs.
        if foreignHosts.contains(where: { $0.address == view.agents[plan.best.name]?.address }) { return }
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
