// Runs the checks for this host's member every few seconds and reports what they find: in `covey status`, in the agent's status
// line, in the metrics, and in the journal when a problem begins and ends.

import Advice
import AgentProtocol
import Compatibility
import Inventory
import Rules

package final class MemberHealthMonitor {
    private var crashLoopDetector = CrashLoopDetector()
    private var memberID: UInt64?
    private(set) var loggedFindings: Set<String> = []
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    func findings(_ inventory: Inventory?, _ unit: AgentPB.UnitState) -> [AgentPB.Check] {
        // A rebuilt member does not inherit the crashes of its predecessor.
        if case let id = machine.knownRecord?.membership?.member(named: machine.name)?.memberID, id != memberID {
            (memberID, crashLoopDetector) = (id, CrashLoopDetector())
        }
        crashLoopDetector.record(unit.restarts, at: machine.now)
        guard let ledger = machine.knownRecord?.membership, ledger.state == .active,
            ledger.members.contains(where: { $0.name == machine.name && $0.wasStarted })
        else { return installationFindings() }
        let data = machine.paths.data(inventory)
        let log = inventory?.walDirectory.map { machine.paths.root + $0 } ?? data + "/member/wal"
        let member = HealthCheckContext(inventory: inventory, unit: unit, data: data, log: log, crashLoopDetector: crashLoopDetector)
        return HostHealthCheckRegistry.all.compactMap { check in
            machine.fileErrors.reporting(else: nil) { try check.evaluate(member, machine)?.check }
        }
    }

    /// A host without a member endangers nothing, but it cannot get one.
    private func installationFindings() -> [AgentPB.Check] {
        guard var check = machine.fileErrors.reporting(else: nil, { try InstallationCheck.evaluate(machine)?.check }) else { return [] }
        check.verdict = .warn
        return [check]
    }

    /// A server's last message is read only when it does not run as it should, because this means reading the journal.
    func withLastError(_ unit: AgentPB.UnitState) -> AgentPB.UnitState {
        var unit = unit
        let isWell = unit.active == "active" && !crashLoopDetector.isCrashLooping
        if !isWell, !unit.isMasked { unit.lastError = machine.backend.lastErrorMessage(machine.cluster) }
        // etcd gives no other sign, and Covey's server imitates it.
        unit.hasDifferentData = unit.lastError.contains(StatusMarker.differentData)
        return unit
    }

    /// Logs the findings that have appeared or were resolved since the last call.
    package func logChanges(_ seen: AgentPB.ObserveResponse) {
        // Checks that pass are not reported.
        let bad = seen.problems.filter { $0.verdict != .pass }
        var problems: [String: String] = [:]
        for check in bad {
            let remedy = HealthProblem(rawValue: check.name)?.remedy(on: machine.name)?.command(file: Remedy.defaultFile)
            problems[check.name] = check.evidence + (remedy.map { ". \($0)" } ?? "")
        }
        // During an operation, the files lag behind the record until the next step writes them.
        let isChanging = machine.knownRecord?.openOperation != nil
        let differences = seen.differences.map(\.sentence).filter { !isChanging || loggedFindings.contains($0) }
        let current = Set(problems.keys).union(differences)
        let before = loggedFindings
        guard current != before else { return }
        loggedFindings = current
        for name in current.subtracting(before).sorted() {
            if let problem = problems[name] {
                machine.emit(.problemFound(problem))
            } else {
                machine.emit(.driftFound("\(name); \(Remedy.apply) corrects it"))
            }
        }
        for name in before.subtracting(current).sorted() {
            machine.emit(HealthProblem(rawValue: name).map { .problemResolved($0.text) } ?? .driftResolved(name))
        }
    }
}
