// Runs the checks for this host's member whenever the host is observed.

import Advice
import AgentProtocol
import Compatibility
import Glibc
import Inventory
import Operations
import Rules

package final class MemberHealthMonitor {
    /// As of this agent's last observation of the cluster.
    package var backupWorkers = BackupWorkers()
    private var crashLoopDetector = CrashLoopDetector()
    /// What the server last said before it ended. The process that runs now knows nothing about that.
    private var exitMessage = ""
    private var memberID: UInt64?
    private var loggedDrift: Set<String> = []
    /// These times are monotonic.
    private var withBackupsSince: UInt64?
    private var unreachableAgents: (hosts: [String], at: UInt64) = ([], 0)
    private var occupiedPort: (check: AgentPB.Check, at: UInt64)?
    private var lastFailure: (text: String, at: UInt64)?
    private let startedAt: UInt64
    private let machine: Machine

    /// Every agent has observed the cluster again after this long.
    private static let roundMax = Duration.seconds(20)

    package init(_ machine: Machine) {
        self.machine = machine
        startedAt = machine.runtime.monotonic
    }

    /// A host cannot see that its own port is blocked, so the others tell it.
    package func recordUnreachableAgents(_ hosts: [String]) { unreachableAgents = (hosts, machine.runtime.monotonic) }

    func describeConnections(_ seen: inout AgentPB.ObserveResponse) {
        func isRecent(_ time: UInt64) -> Bool { machine.runtime.monotonic < time + Self.roundMax.nanoseconds }
        seen.hasJustStarted = isRecent(startedAt)
        seen.unreachableAgents = isRecent(unreachableAgents.at) ? unreachableAgents.hosts : []
    }

    func findings(_ inventory: Inventory?, _ unit: AgentPB.UnitState) -> [AgentPB.Check] {
        // A rebuilt member does not inherit the crashes of its predecessor.
        if case let id = machine.knownRecord?.membership?.member(named: machine.name)?.memberID, id != memberID {
            (memberID, crashLoopDetector) = (id, CrashLoopDetector())
        }
        crashLoopDetector.record(unit.restarts, at: machine.now)
        if unit.mainProcess == 0 { exitMessage = unit.lastError }
        let now = machine.runtime.monotonic
        withBackupsSince = unit.active == "active" && inventory?.backup != nil ? withBackupsSince ?? now : nil
        let unmounted = machine.fileErrors.reporting(else: nil) { try DataMounts(machine).problem(inventory) }
            .map { HealthFinding(problem: .missingMount, evidence: $0).check }
        guard let ledger = machine.knownRecord?.membership, ledger.state == .active,
            ledger.members.contains(where: { $0.name == machine.name && $0.wasStarted })
        else { return findingsOfSpare(unmounted) + [AgentIdentityCheck.evaluate(machine)?.check].compactMap(\.self) }
        // The other checks would describe the directory below the mount.
        if let unmounted { return [unmounted] }
        let data = machine.paths.data(inventory)
        let log = inventory?.walDirectory.map { machine.paths.root + $0 } ?? data + "/member/wal"
        let member = HealthCheckContext(
            inventory: inventory, unit: unit, data: data, log: log, crashLoopDetector: crashLoopDetector, exitMessage: exitMessage,
            secondsWithBackups: Int64((now - min(now, withBackupsSince ?? now)) / 1_000_000_000), backupWorkers: backupWorkers)
        let found = HostHealthCheckRegistry.all.compactMap { check in
            machine.fileErrors.reporting(else: nil) { try check.evaluate(member, machine)?.check }
        }
        return keepingOccupiedPort(found, unit, at: now)
    }

    /// The ports can be checked only between two attempts to start the server, and the finding must not vanish during each of them.
    private func keepingOccupiedPort(_ found: [AgentPB.Check], _ unit: AgentPB.UnitState, at now: UInt64) -> [AgentPB.Check] {
        guard unit.mainProcess > 0, unit.active != "active" else {
            occupiedPort = found.first { $0.name == HealthProblem.portInUse.rawValue }.map { ($0, now) }
            return found
        }
        guard let occupiedPort, now < occupiedPort.at + Self.roundMax.nanoseconds else { return found }
        return [occupiedPort.check] + found
    }

    /// A host without a member endangers nothing, but it cannot get one.
    private func findingsOfSpare(_ unmounted: AgentPB.Check?) -> [AgentPB.Check] {
        let installation = machine.fileErrors.reporting(else: nil) { try InstallationCheck.evaluate(machine)?.check }
        let nested = machine.fileErrors.reporting(else: nil) { try NestedMountCheck.evaluate(machine)?.check }
        return [unmounted, installation, nested].compactMap(\.self).map {
            AgentPB.Check(name: $0.name, verdict: .warn, evidence: $0.evidence)
        }
    }

    /// A server's last message is read only when it does not run as it should, because this means reading the journal.
    func withLastError(_ unit: AgentPB.UnitState) -> AgentPB.UnitState {
        var unit = unit
        let isWell = unit.active == "active" && !crashLoopDetector.isCrashLooping
        // A server that another process has killed had no chance to say why.
        let wasKilled = [SIGKILL, SIGTERM, SIGHUP, SIGINT].contains(unit.exitSignal)
        let hasCrashed = unit.exitSignal != 0 && unit.mainProcess == 0
        if !isWell, !unit.isMasked, !wasKilled {
            unit.lastError = machine.backend.lastErrorMessage(machine.cluster, hasCrashed: hasCrashed)
        }
        // etcd gives no other sign, and Covey's server imitates it.
        unit.hasDifferentData = unit.lastError.contains(StatusMarker.differentData)
        unit.failure = failure(of: unit)
        return unit
    }

    /// The supervisor forgets how a process has ended when it starts the next one, which may be about to fail in the same way.
    private func failure(of unit: AgentPB.UnitState) -> String {
        let now = machine.runtime.monotonic
        if unit.active == "activating", unit.mainProcess > 0 || unit.sub == "start-pre" {
            return lastFailure.flatMap { now < $0.at + Self.roundMax.nanoseconds ? $0.text : nil } ?? ""
        }
        let hasBadEnding = unit.exitStatus != 0 || unit.exitSignal != 0
        let hasFailed = unit.active == "failed" || unit.active == "activating" && (hasBadEnding || unit.sub == "auto-restart")
        let ending = unit.lastError.isEmpty ? unit.ending : "\(unit.ending): \(unit.lastError)"
        lastFailure = hasFailed && !unit.isMasked ? (hasBadEnding ? ending : "its unit does not start", now) : nil
        return lastFailure?.text ?? ""
    }

    /// Logs the differences from the inventory that have appeared or were resolved since the last call.
    package func logDrift(_ seen: AgentPB.ObserveResponse) {
        // During an operation, the files lag behind the record until the next step writes them.
        let isChanging = machine.knownRecord?.openOperation != nil
        let current = Set(seen.differences.map(\.sentence).filter { !isChanging || loggedDrift.contains($0) })
        for text in current.subtracting(loggedDrift).sorted() { machine.emit(.driftFound("\(text); \(Remedy.apply) corrects it")) }
        for text in loggedDrift.subtracting(current).sorted() { machine.emit(.driftResolved(text)) }
        loggedDrift = current
    }
}
