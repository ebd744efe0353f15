// Runs the checks for this host's member every few seconds and reports what they find: in `covey status`, in the agent's status
// line, in the metrics, and in the journal when a problem begins and ends.

import Glibc
import Inventory
import Planner
import Protobuf

package struct MemberHealthMonitor: HostedClusterComponent {
    let hosted: HostedCluster

    func findings(_ inventory: Inventory?, _ unit: AgentPB.UnitState) -> [AgentPB.Check] {
        hosted.crashLoopDetector.record(unit.restarts, at: now)
        // The steps report a ledger that cannot be read.
        guard let ledger = try? hosted.records.ledger(), ledger.state == .active,
            ledger.members.contains(where: { $0.name == host.name && $0.wasStarted })
        else { return [] }
        let data = directories.data(cluster, inventory)
        let log = inventory?.walDirectory.map { directories.root + $0 } ?? data + "/member/wal"
        let member = HealthCheckContext(cluster: cluster, inventory: inventory, unit: unit, data: data, log: log)
        return HostHealthCheckRegistry.all.compactMap { check in
            hostState.fileErrors.reporting(else: nil) { try check.evaluate(member, hostState)?.check }
        }
    }

    /// A server's last message is read only when it does not run as it should, because this means reading the journal.
    func withLastError(_ unit: AgentPB.UnitState) -> AgentPB.UnitState {
        var unit = unit
        let isWell = unit.active == "active" && !hosted.crashLoopDetector.isCrashLooping
        if !isWell, !unit.isMasked { unit.lastError = backend.lastErrorMessage(cluster) }
        return unit
    }

    /// At each look, reports once what has begun and what is over.
    package func logChanges(_ seen: AgentPB.ObserveResponse) {
        // Checks that pass are not reported.
        let bad = seen.problems.filter { $0.verdict != .pass }
        let problems = Dictionary(bad.map { ($0.name, "\($0.evidence). \($0.remedy)") }, uniquingKeysWith: { first, _ in first })
        let differences = seen.differences.map(\.sentence)
        let now = Set(problems.keys).union(differences)
        let before = hosted.loggedFindings
        guard now != before else { return }
        hosted.loggedFindings = now
        for name in now.subtracting(before).sorted() {
            if let problem = problems[name] {
                emit(.problemFound(problem))
            } else {
                emit(.driftFound("\(name); covey apply corrects it"))
            }
        }
        for name in before.subtracting(now).sorted() {
            emit(HealthProblem(rawValue: name).map { .problemResolved($0.text) } ?? .driftResolved(name))
        }
    }
}
