// The safety checks that all procedures share which restart members.

import AgentProtocol
import Inventory
import Rules

extension Coordinator {
    /// Runs the safety checks of an operation that restarts members, and returns its impact. `inventory` defaults to the one in effect.
    package func checkRestart(
        _ view: ClusterView, inventory: Inventory? = nil, checks: [SafetyCheck] = SafetyCheck.rolling, overrides: SafetyCheckOverrides,
        only: String? = nil, allowsMixedServers: Bool = false, isResuming: Bool
    ) async throws(OperationError) -> Impact {
        let ledger = try checking { try view.activeMembership() }
        let inventory = inventory ?? view.record?.inventory.inventory ?? self.inventory
        // These members still run, but would not come back.
        try checking { try view.checkStartObstacles(on: only.map { [$0] } ?? ledger.voters.map(\.name), among: [.closedPath]) }
        var context = SafetyCheckContext(inventory: inventory, ledger: ledger, restarting: only, isResuming: isResuming, checks: checks)
        if allowsMixedServers { context.allowsMixedServers = true }
        try await SafetyChecker(self).run(context, overrides, view)
        var impact = Impact.restarting(among: ledger.voters.count)
        let ids = ledger.voters.map(\.memberID)
        impact.tolerance = max(0, min(impact.tolerance ?? 0, view.tolerance(of: ids)))
        return impact
    }
}
