// Delays the host's shutdown with logind's inhibitor lock.

import IO
import Inventory
import Operations
import Systemd

/// It has a thread of its own, because D-Bus calls block.
actor LogindInhibitor: ShutdownInhibitor {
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
            controller.isShutdownPending = true
            lastPending = .now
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
