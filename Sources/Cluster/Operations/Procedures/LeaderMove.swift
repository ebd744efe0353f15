// `covey member move-leader`: makes another voter the leader.

import AgentAPI
import Planner

package struct LeaderMove: Procedure {
    package static let kind = "move-leader"

    private let target: String
    private let overrides: Overrides

    package init(to target: String, _ overrides: Overrides) {
        self.target = target
        self.overrides = overrides
    }

    package init(recorded arguments: [String]) { self.init(to: arguments.words.first ?? "", Overrides(recorded: arguments)) }

    package var arguments: [String] { [target] + overrides.arguments }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(FleetFailure) {
        if isResuming { return }
        let view = await fleet.look()
        let context = GateContext(inventory: fleet.inventory, ledger: try view.activeLedger(), gates: Gate.rolling)
        try await fleet.pass(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ held: Fleet.Held, isResuming: Bool) async throws(FleetFailure) -> [ProcedureStep] {
        let ledger = try await fleet.look().activeLedger()
        return [
            .part { [target] fleet, _ throws(FleetFailure) in
                let leader = try await fleet.leadership.move(to: target, ledger)
                fleet.events.tell("\(target) is now the leader (previously \(leader))")
            }
        ]
    }
}
