// `covey member move-leader`.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct MoveLeaderProcedure: Procedure {
    package static let kind = "move-leader"
    package let arguments: [String]
    package let options: OperationOptions

    package init(to target: String, _ overrides: SafetyCheckOverrides) { self.init([target], OperationOptions(overrides)) }
    package init(_ arguments: [String], _ options: OperationOptions) { (self.arguments, self.options) = (arguments, options) }

    /// The member that is named, or the healthy follower with the most data. Nil if the named one already leads.
    package static func successor(_ wanted: String, _ ledger: Ledger, _ view: ClusterView) throws(OperationError) -> String? {
        let voters = ledger.voters.map(\.name)
        let healthy = voters.filter { view.members[$0]?.isHealthy == true }
        if wanted.isEmpty {
            func applied(_ name: String) -> UInt64 { view.members[name]?.facts?.appliedIndex ?? 0 }
            guard let best = healthy.filter({ $0 != view.leader }).max(by: { (applied($0), $1) < (applied($1), $0) }) else {
                throw OperationError(.refused, text: "there is no other healthy voter to transfer leadership to")
            }
            return best
        }
        guard voters.contains(wanted) else {
            throw OperationError(
                .usage, text: "\(wanted) is not a member of \(ledger.cluster); members: \(voters.joined(separator: ", "))")
        }
        guard healthy.contains(wanted) else {
            throw OperationError(.refused, text: "\(wanted) is not a healthy voter. See: \(Remedy.show(.status))")
        }
        return view.leader == wanted ? nil : wanted
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        if !isResuming { _ = try await coordinator.checkRestart(view, overrides: options.overrides, isResuming: false) }
        return Proposal()
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let target = arguments.first ?? ""
        return [
            .unlisted {
                guard let leader = await operation.probeMembers().leader else {
                    throw OperationError(.stopped, text: "the cluster has no leader")
                }
                if leader != target {
                    try await LeadershipTransfer(operation).transfer(from: leader, to: target, "\(target) has not become the leader") {
                        $0 == target
                    }
                }
                operation.console.log("\(target) is now the leader (previously \(leader))")
            }
        ]
    }
}
