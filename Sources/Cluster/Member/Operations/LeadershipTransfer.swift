// Moves the leadership. Success is judged by who leads afterwards, not by the response.

import AgentProtocol
import Inventory
import Rules

package struct LeadershipTransfer: Sendable {
    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// If `name` leads, hands over to the healthy candidate with the most data, preferring those that stay in the inventory.
    func moveAway(from name: String, to candidates: [String]) async throws(OperationError) {
        let view = await operation.probeMembers()
        guard view.leader == name, view.members[name]?.isHealthy == true else { return }
        func rank(_ host: String) -> (Int, UInt64) {
            (operation.inventory.voters.contains { $0.name == host } ? 1 : 0, view.members[host]?.facts?.appliedIndex ?? 0)
        }
        guard let target = candidates.filter({ view.members[$0]?.isHealthy == true }).max(by: { rank($0) < rank($1) }) else {
            throw OperationError(.stopped, text: "\(name) is the leader, and there is no other healthy voter to transfer leadership to")
        }
        try await transfer(from: name, to: target, "leadership has not moved away from \(name)") { $0 != nil && $0 != name }
    }

    func transfer(from leader: String, to target: String, _ what: String, until isDone: (String?) -> Bool) async throws(OperationError) {
        guard let id = operation.record.membership?.member(named: target)?.memberID else { return }
        do throws(OperationError) { try await HostSteps(operation).changeCluster(.moveLeader, "move-leader", on: leader, id: id) } catch {
            // After a timeout, the transfer may still happen.
            if error.cause == .fenced || error.cause == .stepRefused { throw error }
        }
        try await operation.wait(seconds: 15, what) { isDone(await operation.probeMembers().leader) }
    }
}
