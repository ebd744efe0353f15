// Finds the leader, and moves the leadership to another member. Success is judged by who leads afterwards, not by the answer to the
// call.

import AgentAPI
import CoveyClient
import Inventory
import Planner
import Protobuf

package struct LeadershipTransfer: FleetComponent {
    package let fleet: Fleet

    /// Moves the leadership to a healthy voter with all the data that will stay a member. New members are preferred, because an
    /// operator who replaces members will remove the old ones next.
    package func moveAway(from name: String, to candidates: [String], _ plan: ChangePlan? = nil) async throws(OperationError) {
        let views = await fleet.members(inventory.hosts.filter { candidates.contains($0.name) || $0.name == name })
        guard views[name]?.facts?.isLeader == true else { return }
        let best = views.filter { $0.key != name && $0.value.isHealthy && $0.value.facts?.isLearner == false }
            .max {
                let (left, right) = (plan?.permanence($0.key) ?? 0, plan?.permanence($1.key) ?? 0)
                return (left, $0.value.facts?.appliedIndex ?? 0) < (right, $1.value.facts?.appliedIndex ?? 0)
            }
        guard let target = best?.value.facts?.memberID else {
            throw OperationError(code: 4, text: "\(name) is the leader, and there is no other healthy voter to transfer leadership to")
        }
        let client = try fleet.memberClient([name])
        defer { client.close() }
        // The wait below shows whether this worked.
        _ = try? await client.maintenance.moveLeader(
            MoveLeaderRequest(targetID: target), CallOptions(deadline: .after(.seconds(5))))
        try await fleet.wait(seconds: 15, "leadership has not moved away from \(name)") { [self] in
            let now = await fleet.members(inventory.hosts.filter { candidates.contains($0.name) })
            return now.contains { $0.key != name && $0.value.facts?.isLeader == true }
        }
    }

    /// The next leader: the one that is named, or the healthy voter with the most data. Nil when that one already leads.
    package func successor(_ wanted: String, _ ledger: Ledger, _ view: Observation) throws(OperationError) -> String? {
        let voters = inventory.hosts.filter(ledger.has).map(\.name)
        func couldLead(_ name: String) -> Bool {
            view.members[name]?.isHealthy == true && view.members[name]?.facts?.isLearner == false
        }
        if wanted.isEmpty {
            let others = voters.filter { couldLead($0) && view.members[$0]?.facts?.isLeader == false }
            let best = others.max {
                (view.members[$0]?.facts?.appliedIndex ?? 0, $1) < (view.members[$1]?.facts?.appliedIndex ?? 0, $0)
            }
            guard let best else { throw OperationError(code: 3, text: "there is no other healthy voter to transfer leadership to") }
            return best
        }
        guard voters.contains(wanted) else {
            throw OperationError(
                code: 2, text: "\(wanted) is not a member of \(cluster); members: \(voters.joined(separator: ", "))")
        }
        guard couldLead(wanted) else {
            throw OperationError(code: 3, text: "\(wanted) is not a healthy voter; nothing was changed. See: covey status")
        }
        return view.members[wanted]?.facts?.isLeader == true ? nil : wanted
    }

    /// Returns the former leader. Success is judged by who leads afterwards.
    package func move(to name: String, _ ledger: Ledger) async throws(OperationError) -> String {
        let hosts = inventory.hosts.filter(ledger.has)
        let views = await fleet.members(hosts)
        guard let id = views[name]?.facts?.memberID,
            let leader = views.first(where: { $0.value.facts?.isLeader == true })?.key
        else { throw OperationError(code: 4, text: "the cluster has no leader, or \(name) is unreachable") }
        if leader == name { return leader }
        let client = try fleet.memberClient([leader])
        defer { client.close() }
        _ = try? await client.maintenance.moveLeader(
            MoveLeaderRequest(targetID: id), CallOptions(deadline: .after(.seconds(5))))
        try await fleet.wait(seconds: 15, "\(name) has not become the leader") { [self] in
            await fleet.members(hosts)[name]?.facts?.isLeader == true
        }
        return leader
    }
}
