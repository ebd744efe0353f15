// `covey restart`: restarts the members one by one, followers first and the leader last, and checks the others before each.

import AgentAPI
import Planner

package struct RollingRestart: Procedure {
    package static let kind = "restart"

    /// The only member to restart; nil for all.
    private let only: String?
    private let overrides: SafetyCheckOverrides

    package init(only: String?, _ overrides: SafetyCheckOverrides) {
        self.only = only
        self.overrides = overrides
    }

    package init(recorded arguments: [String]) { self.init(only: arguments.words.first, SafetyCheckOverrides(recorded: arguments)) }

    package var arguments: [String] { (only.map { [$0] } ?? []) + overrides.arguments }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        try fleet.inventory.refuseToStop(only.map { [$0] } ?? fleet.inventory.hosts.map(\.name))
        let view = await fleet.observe()
        let context = SafetyCheckContext(
            inventory: fleet.inventory, ledger: try view.activeLedger(), restarting: only, isResuming: isResuming,
            checks: SafetyCheck.rolling)
        try await fleet.runSafetyChecks(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async -> [ProcedureStep] {
        let before = isResuming ? Set(await fleet.restarts.completedHosts(lock)) : []
        return [
            .selfReporting { [only] fleet, lock throws(OperationError) in try await fleet.restarts.roll(lock, only: only, except: before) }
        ]
    }
}
