// Runs the checks for this host's member every few seconds and reports what they find: in `covey status`, in the agent's status
// line, in the metrics, and in the journal when a problem begins and ends.

import Glibc
import Inventory
import Planner
import Protobuf

package struct MemberHealth: ClusterPart {
    let hosted: HostedCluster

    func troubles(_ inventory: Inventory?, _ unit: AgentPB.UnitState) -> [AgentPB.Check] {
        hosted.restartWatch.saw(unit.restarts, at: now)
        // The steps report a ledger that cannot be read.
        guard let ledger = try? hosted.records.ledger(), ledger.state == .active,
            ledger.members.contains(where: { $0.name == host.name && $0.wasStarted })
        else { return [] }
        let data = folders.data(cluster, inventory)
        let log = inventory?.walDirectory.map { folders.root + $0 } ?? data + "/member/wal"
        let member = MemberSite(cluster: cluster, inventory: inventory, unit: unit, data: data, log: log)
        return HostLooks.all.compactMap { $0.look(member, keeper)?.check }
    }

    /// A server's last message is read only when it does not run as it should, because this means reading the journal.
    func withLastWords(_ unit: AgentPB.UnitState) -> AgentPB.UnitState {
        var unit = unit
        let isWell = unit.active == "active" && !hosted.restartWatch.isCircle
        if !isWell, !unit.isMasked { unit.lastWords = backend.lastWords(cluster) }
        return unit
    }

    /// At each look, reports once what has begun and what is over.
    package func tell(_ seen: AgentPB.ObserveResponse) {
        // Checks that pass are not reported.
        let bad = seen.troubles.filter { $0.verdict != .pass }
        let troubles = Dictionary(bad.map { ($0.name, "\($0.evidence). \($0.remedy)") }, uniquingKeysWith: { first, _ in first })
        let differences = seen.differences.map(\.sentence)
        let now = Set(troubles.keys).union(differences)
        let before = hosted.told
        guard now != before else { return }
        hosted.told = now
        for name in now.subtracting(before).sorted() {
            if let trouble = troubles[name] {
                tell(.trouble(trouble))
            } else {
                tell(.difference("\(name); covey apply corrects it"))
            }
        }
        for name in before.subtracting(now).sorted() {
            tell(Trouble(rawValue: name).map { .troubleIsOver($0.text) } ?? .differenceIsOver(name))
        }
    }
}
