// `covey member move-leader`: makes another voter the leader.

import AgentAPI
import Planner

package struct MoveLeaderProcedure: Procedure {
    package static let kind = "move-leader"

    private let target: String
    private let overrides: SafetyCheckOverrides

    package init(to target: String, _ overrides: SafetyCheckOverrides) {
        self.target = target
        self.overrides = overrides
    }

    package init(recorded arguments: [String]) { self.init(to: arguments.words.first ?? "", SafetyCheckOverrides(recorded: arguments)) }

    package var arguments: [String] { [target] + overrides.arguments }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        if isResuming { return }
        let view = await fleet.observe()
        let context = SafetyCheckContext(inventory: fleet.inventory, ledger: try view.activeLedger(), checks: SafetyCheck.rolling)
        try await fleet.runSafetyChecks(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        let ledger = try await fleet.observe().activeLedger()
        return [
            .selfReporting { [target] fleet, _ throws(OperationError) in
                let leader = try await fleet.leadership.move(to: target, ledger)
                fleet.events.log("\(target) is now the leader (previously \(leader))")
            }
        ]
    }
}
