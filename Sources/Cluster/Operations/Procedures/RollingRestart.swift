// `covey restart`: restarts the members one by one, followers first and the leader last, and checks the others before each.

import AgentAPI
import Planner

package struct RollingRestart: Procedure {
    package static let kind = "restart"

    /// The only member to restart; nil for all.
    private let only: String?
    private let overrides: Overrides

    package init(only: String?, _ overrides: Overrides) {
        self.only = only
        self.overrides = overrides
    }

    package init(recorded arguments: [String]) { self.init(only: arguments.words.first, Overrides(recorded: arguments)) }

    package var arguments: [String] { (only.map { [$0] } ?? []) + overrides.arguments }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(FleetFailure) {
        try fleet.inventory.refuseToStop(only.map { [$0] } ?? fleet.inventory.hosts.map(\.name))
        let view = await fleet.look()
        let context = GateContext(
            inventory: fleet.inventory, ledger: try view.activeLedger(), restarting: only, isResuming: isResuming, gates: Gate.rolling)
        try await fleet.pass(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ held: Fleet.Held, isResuming: Bool) async -> [ProcedureStep] {
        let before = isResuming ? Set(await fleet.restarts.done(held)) : []
        return [
            .part { [only] fleet, held throws(FleetFailure) in try await fleet.restarts.roll(held, only: only, except: before) }
        ]
    }
}
