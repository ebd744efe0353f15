// Runs the member under systemd, through D-Bus.

import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Rules
import Systemd

package final class SystemdBackend: ServiceBackend {
    package let name = "systemd"
    private var bus: SystemdDBusClient?

    private let foreign: AdoptedUnitRegistry

    package init(_ foreign: AdoptedUnitRegistry) { self.foreign = foreign }

    private func adoptedUnit(_ cluster: String) throws(SupervisorError) -> String? {
        do throws(SystemError) { return try foreign.name(cluster) } catch { throw SupervisorError(description: "\(error)") }
    }

    private func unit(_ cluster: String) throws(SupervisorError) -> String { try adoptedUnit(cluster) ?? "covey-server@\(cluster).service" }

    /// A broken connection (the bus was restarted) is opened again once.
    private func withBus<Value>(_ body: (SystemdDBusClient) throws(DBusError) -> Value) throws(SupervisorError) -> Value {
        for isLast in [false, true] {
            do throws(DBusError) {
                let bus: SystemdDBusClient
                if let open = self.bus { bus = open } else { bus = try SystemdDBusClient() }
                self.bus = bus
                return try body(bus)
            } catch {
                self.bus = nil
                if isLast || !error.name.isEmpty { throw SupervisorError(description: error.description) }
            }
        }
        throw SupervisorError(description: "the system bus is not available")
    }

    package func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState {
        let unit = try unit(cluster)
        let isFenced: Bool
        do throws(SystemError) { isFenced = try foreign.isFenced(unit) } catch { throw SupervisorError(description: "\(error)") }
        let status = try withBus { bus throws(DBusError) in try bus.status(unit) }
        let mayBeQueued = status.loadState == "loaded" && status.mainProcess == 0
        let ahead = mayBeQueued ? try withBus { bus throws(DBusError) in try bus.jobsAhead(of: unit) } : nil
        return AgentPB.UnitState(
            active: status.activeState, sub: status.subState, status: status.statusText,
            mainProcess: status.mainProcess,
            restarts: status.restarts, exitStatus: status.exitStatus, isEnabled: status.isEnabled,
            isMasked: status.isMasked || isFenced, exitSignal: status.exitSignal, queuedBehind: ahead?.joined(separator: ", ") ?? "")
    }

    package func needsReload(_ cluster: String) throws(SupervisorError) -> Bool {
        // An adopted unit is reloaded by its administrator.
        if try adoptedUnit(cluster) != nil { return false }
        let unit = try unit(cluster)
        // systemd always reports a masked unit with drop-ins as outdated. Unmasking reloads it anyway.
        return try withBus { bus throws(DBusError) in
            guard try bus.needsReload(unit) else { return false }
            return try bus.status(unit).loadState != "masked"
        }
    }

    package func account(_ cluster: String) throws(SupervisorError) -> (user: UInt32, group: UInt32)? {
        let unit = try unit(cluster)
        let name = try withBus { bus throws(DBusError) in try bus.user(of: unit) }
        if let number = name.isEmpty ? 0 : UInt32(name) { return (number, number) }
        guard let ids = SystemAccount.ids(name) else { throw SupervisorError(description: "\(unit) runs as \(name), who does not exist") }
        return ids
    }

    package func missingParts() throws(SystemError) -> [String] {
        try InstalledUnits.missing().map(\.path) + (SystemAccount.server == nil ? ["the user covey"] : [])
    }

    package func mounts() throws(SystemError) -> MountTable? { try MountTable(reading: MountTable.ofHost) }

    package func lastStart(_ cluster: String) throws(SupervisorError) -> ServerStart {
        let unit = try unit(cluster)
        return try withBus { bus throws(DBusError) in
            if try bus.hasFailedAssertion(unit) { return .refused }
            return try bus.hasBeenStarted(unit) ? .made : .never
        }
    }

    package func reload() throws(SupervisorError) { try withBus { bus throws(DBusError) in try bus.reload() } }

    /// To stop the kubelet would stop more than a member.
    private func requireDedicatedUnit(_ cluster: String) throws(SupervisorError) {
        guard let unit = try adoptedUnit(cluster), Inventory.Host.sharedUnits.contains(unit) else { return }
        throw SupervisorError(
            description: "the member runs under \(unit), which also runs other workloads: Covey monitors it but never starts or stops it")
    }

    package func tryStart(_ cluster: String) throws(SupervisorError) {
        let failure: String?
        do { failure = try TrialUnit(cluster: cluster).run() } catch { failure = "\(error)" }
        if let failure { throw SupervisorError(description: failure) }
    }

    package func start(_ cluster: String) throws(SupervisorError) {
        try requireDedicatedUnit(cluster)
        let unit = try unit(cluster)
        try withBus { bus throws(DBusError) in
            try bus.resetFailed(unit)
            try bus.start(unit)
        }
    }

    package func stop(_ cluster: String) throws(SupervisorError) {
        try requireDedicatedUnit(cluster)
        let unit = try unit(cluster)
        try withBus { bus throws(DBusError) in try bus.stop(unit) }
    }

    package func restart(_ cluster: String) throws(SupervisorError) {
        try requireDedicatedUnit(cluster)
        let unit = try unit(cluster)
        // A unit that does not run needs its own requirements started, such as its mounts.
        try withBus { bus throws(DBusError) in try bus.restart(unit, alone: try bus.activeState(unit) == "active") }
    }

    package func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try setStartsAtBoot(cluster, on)
        try setHealthTimerEnabled(cluster, on)
        try withBus { bus throws(DBusError) in
            guard on, try bus.isDisabled(agentUnit) else { return }
            try bus.enable(agentUnit)
            try bus.reload()
        }
    }

    private var agentUnit: String { foreign.directories.instance.unit + ".service" }

    package func monitoringProblems(_ cluster: String) throws(SupervisorError) -> [String] {
        // No plan repairs the units of an adopted member's host.
        guard try adoptedUnit(cluster) == nil else { return [] }
        return try withBus { bus throws(DBusError) in
            var found: [String] = []
            if try bus.isDisabled(agentUnit) { found.append("the agent's unit is not enabled, so it will not start at boot") }
            if try bus.activeState("covey-health@\(cluster).timer") != "active" { found.append("the health check timer is stopped") }
            return found
        }
    }

    package func setStartsAtBoot(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try requireDedicatedUnit(cluster)
        let unit = try unit(cluster)
        try withBus { bus throws(DBusError) in if on { try bus.enable(unit) } else { try bus.disable(unit) } }
    }

    package func setHealthTimerEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        let (server, timer) = (try unit(cluster), "covey-health@\(cluster).timer")
        try withBus { bus throws(DBusError) in
            let before = try bus.status(timer)
            if on, before.isMasked { try bus.unmask(timer) }
            if on { try bus.enable(timer) } else { try bus.disable(timer) }
            // A reload can take seconds, and blocks the agent. It also refreshes systemd's cached state of the server's unit.
            let isServerEnabled = try bus.status(server).isEnabled
            if before.isEnabled != on || isServerEnabled != on { try bus.reload() }
            if on {
                try bus.start(timer)
            } else {
                try bus.stop(timer)
                // A failure of the last check would otherwise stay in `systemctl --failed` forever.
                try bus.stopAndResetFailed("covey-health@\(cluster).service")
            }
        }
    }

    package func runHealthCheck(_ cluster: String) throws(SupervisorError) {
        try withBus { bus throws(DBusError) in
            let service = "covey-health@\(cluster).service"
            guard try bus.activeState("covey-health@\(cluster).timer") == "active", try !bus.status(service).isMasked else { return }
            try bus.start(service)
        }
    }

    package func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try requireDedicatedUnit(cluster)
        if let unit = try adoptedUnit(cluster) {
            do throws(SystemError) { try foreign.setFenced(unit, cluster, on) } catch { throw SupervisorError(description: "\(error)") }
            return try reload()
        }
        let unit = try unit(cluster)
        try withBus { bus throws(DBusError) in
            if on { try bus.mask(unit) } else { try bus.unmask(unit) }
            let status = try bus.status(unit)
            if (status.loadState == "masked") != on || status.isMasked != on { try bus.reload() }
            if on { try bus.resetFailed(unit) }
        }
    }

    package func lastErrorMessage(_ cluster: String, hasCrashed: Bool) -> String {
        do throws(SupervisorError) {
            let unit = try unit(cluster)
            return hasCrashed ? Self.cause(ofCrashIn: unit) : JournalReader.lastMessage(of: unit)
        } catch { return error.description }
    }

    /// A process that ends with a signal has said why only if it wrote to standard error just before. Its ordinary log explains nothing.
    private static func cause(ofCrashIn unit: String) -> String {
        // Without a journal, the cause is unknown.
        let entries = try? JournalReader.newestEntries("_SYSTEMD_UNIT=\(unit)", fields: ["MESSAGE", "_TRANSPORT"], count: 2)
        let lines = (entries ?? []).prefix { $0.fields["_TRANSPORT"] == "stdout" }
        return lines.last?.fields["MESSAGE"] ?? ""
    }

    package func isBackupWorkerRunning(_ cluster: String) throws(SupervisorError) -> Bool {
        let state = try withBus { bus throws(DBusError) in try bus.activeState("covey-backup@\(cluster).service") }
        return ["active", "activating"].contains(state)
    }

    package func setBackupWorkerRunning(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try withBus { bus throws(DBusError) in
            let unit = "covey-backup@\(cluster).service"
            if on { try bus.start(unit) } else { try bus.stop(unit) }
            // Like the server, it must return from a reboot even if the agent does not.
            if on { try bus.enable(unit) } else { try bus.disable(unit) }
        }
    }

    package func backupWorkerFailure(_ cluster: String) throws(SupervisorError) -> String? {
        let unit = "covey-backup@\(cluster).service"
        let status = try withBus { bus throws(DBusError) in try bus.status(unit) }
        // The failure must not vanish during each new attempt.
        let isRetrying = status.subState == "auto-restart" || status.activeState == "activating" && status.restarts > 0
        guard status.activeState == "failed" || isRetrying else { return nil }
        return status.exitSignal == 0 ? "exit \(status.exitStatus): \(JournalReader.lastMessage(of: unit))" : "signal \(status.exitSignal)"
    }

    package func recentLog(_ cluster: String, agent: String) throws -> [RedactedLogEntry] {
        func entries(_ match: String, _ source: RedactedLogEntry.Source) throws -> [RedactedLogEntry] {
            try JournalReader.newestEntries(match, fields: RedactedLogEntry.journalFields, count: RedactedLogEntry.countMax)
                .map { RedactedLogEntry(source, time: $0.time, journalFields: $0.fields) }
        }
        let server = try unit(cluster)
        let worker = "covey-backup@\(cluster).service"
        let own = try entries("_SYSTEMD_UNIT=\(server)", .server) + entries("_SYSTEMD_UNIT=\(agent)", .agent)
        let ofSystemd = try [server, agent, worker].flatMap { try entries("UNIT=\($0)", .systemd) }
        return (try own + entries("_SYSTEMD_UNIT=\(worker)", .backupWorker) + ofSystemd).sorted { $0.time < $1.time }
    }

    package func reboot() throws(SupervisorError) {
        try withBus { bus throws(DBusError) in if try !bus.isPreparingForShutdown() { try bus.reboot() } }
    }

    /// A transient unit outlives the agent, and is outside its sandbox.
    package func replaceAgent(with binary: String, orElse old: String) throws(SupervisorError) {
        let unit = ["systemd-run", "--quiet", "--collect", "--unit=covey-agent-upgrade", "--setenv=NEW=\(binary)", "--setenv=OLD=\(old)"]
        let script = #""$NEW" agent install || "$OLD" agent install"#
        let result: PipedProcess.Result
        do { result = try PipedProcess.run(unit + ["--", "/bin/sh", "-c", script], input: [], within: 10_000_000_000) } catch {
            throw SupervisorError(description: "\(error)")
        }
        guard result.outcome == .exited(0) else { throw SupervisorError(description: "systemd-run has failed: \(result.outcome)") }
    }

    package func tick() {}
}
