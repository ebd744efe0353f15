// Runs the `MaintenanceController`, publishes its findings, and delays the host's shutdown until the controller allows it.

import AgentCore
import AgentProtocol
import ClusterIO
import Host
import Inventory
import Linux
import Operations
import Planner
import Systemd

struct SelfHealing: Sendable {
    private let agent: HostActor
    private let controller: MaintenanceController
    private let usesSystemd: Bool

    init(_ agent: HostActor, _ host: HostRecord, _ transport: any AgentTransport, _ signatures: any SignatureScheme, usesSystemd: Bool) {
        (self.agent, self.usesSystemd) = (agent, usesSystemd)
        controller = MaintenanceController(host: host.name, SystemRuntime(InterruptHandler())) {
            guard let record = try await agent.run({ host throws(AgentError) in try host.acceptor.record() }) else { return nil }
            let environment = Environment(agentOf: host, record, record.inventory, path: Remedy.defaultFile, transport, signatures)
            return try Coordinator(record.inventory, uid: host.uid, environment)
        }
    }

    func run() async {
        await agent.run { $0.acceptor.objectionToReplacing = controller.objection }
        async let observing: Void = observe()
        async let acting: Void = act()
        async let publishing: Void = publish()
        _ = await (observing, acting, publishing)
    }

    private func observe() async {
        var next = ContinuousClock.now
        await repeatForever {
            if ContinuousClock.now >= next || controller.isShutdownPending { next = .now + (await controller.observe()) }
            return .seconds(1)
        }
    }

    private func act() async {
        await repeatForever {
            if let (text, isFailure) = await controller.act() {
                await agent.run { $0.machine.emit(.maintenance(text, isFailure: isFailure)) }
            }
            return .milliseconds(500)
        }
    }

    private func publish() async {
        let instance = await agent.run { $0.machine.paths.agent.instance }
        let inhibitor = usesSystemd ? ShutdownInhibitor(controller, instance) : nil
        await repeatForever {
            let (isWanted, isApproved) = await agent.run { host in
                (host.machine.knownRecord?.inventory.inventory.maintenance.coordinatesReboots != false, host.isRebootApproved)
            }
            let problem = await inhibitor?.update(isWanted: isWanted && !isApproved)
            let findings = (controller.findings + (problem.map { [(.healingBlocked, $0)] } ?? [])).map {
                AgentPB.Check(name: $0.problem.rawValue, verdict: $0.problem.verdict, evidence: $0.text)
            }
            await agent.run { host in
                for new in findings where new.verdict == .pass && !host.maintenanceFindings.contains(new) {
                    host.machine.emit(.maintenance(new.evidence, isFailure: false))
                }
                host.maintenanceFindings = findings
            }
            return .seconds(1)
        }
    }
}

/// Holds logind's inhibitor lock. It has a thread of its own, because D-Bus calls block.
private actor ShutdownInhibitor {
    /// A shorter limit would not cover the reboots of the other hosts.
    private static let delayMin = Duration.seconds(300)

    private let executor = ThreadExecutor(name: "logind")
    private let controller: MaintenanceController
    private let instance: AgentInstance
    private var bus: SystemdDBusClient?
    private var lock = InhibitorLock()
    private var lastPending = ContinuousClock.now
    /// The number of updates in a row that have found a problem.
    private var failures = 0

    init(_ controller: MaintenanceController, _ instance: AgentInstance) { (self.controller, self.instance) = (controller, instance) }

    private static func owner(_ instance: AgentInstance) -> String { "Covey" + instance.suffix }

    nonisolated var unownedExecutor: UnownedSerialExecutor { unsafe executor.asUnownedSerialExecutor() }

    /// Returns why reboots are not coordinated, unless logind is only starting or reloading.
    func update(isWanted: Bool) -> String? {
        if !isWanted || controller.mayShutDown { lock = nil }
        var problem: String?
        do throws(DBusError) { problem = isWanted ? try poll() : nil } catch { (problem, bus) = ("\(error)", nil) }
        failures = problem == nil ? 0 : failures + 1
        guard let problem, failures > 10 else { return nil }
        return "reboots are not coordinated: \(problem). Correct that, or set spec.maintenance.reboot: off"
    }

    private func poll() throws(DBusError) -> String? {
        let bus = if let bus { bus } else { try SystemdDBusClient() }
        self.bus = bus
        if try bus.isPreparingForShutdown() {
            // The clusters of a host approve in a fixed order. Otherwise two hosts could each get one approval and wait for the other,
            // until logind reboots both.
            let earlier = AgentInstance.all.prefix(instance.number).map(Self.owner)
            if !earlier.isEmpty, try bus.inhibitorOwners().contains(where: earlier.contains) { return nil }
            (controller.isShutdownPending, lastPending) = (true, .now)
            return nil
        }
        // An approved shutdown keeps the reboot slot until it has evidently failed.
        guard !controller.mayShutDown || lastPending.duration(to: .now) > .seconds(300) else { return nil }
        controller.isShutdownPending = false
        if lock == nil { lock = try bus.delayShutdown(who: Self.owner(instance), why: "The cluster must keep its quorum") }
        guard case let limit = try bus.shutdownDelayLimit(), limit < Self.delayMin else { return nil }
        // logind may have been started before Covey's drop-in was installed.
        if failures % 600 == 1 { try bus.reloadLogind() }
        return "InhibitDelayMaxSec in logind.conf is only \(limit.components.seconds) s"
    }
}
