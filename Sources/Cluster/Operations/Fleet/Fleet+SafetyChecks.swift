// Checks the gates before anything is changed, and once more under the claim.

import AgentAPI
import Inventory
import Planner

extension Fleet {
    /// For procedures that give hosts the inventory without making a plan.
    package func refuseOldInventory(_ view: View) throws(FleetFailure) {
        do throws(ChangePlan.Refusal) { try ChangePlan.checkGeneration(inventory, seen(view), mayDiffer: true) } catch {
            throw FleetFailure(code: 3, text: "refused.\n\(error)")
        }
    }

    /// Throws when a gate refuses. The second look happens under the claim and does not measure disks again.
    @discardableResult
    package func pass(_ context: GateContext, _ overrides: Overrides, _ view: View, isSecondLook: Bool = false)
        async throws(FleetFailure) -> GateReport
    {
        var context = context
        if isSecondLook { context.gates.removeAll { $0 == .disk } }
        var facts = await gateSight.facts(context, view, isSecondLook: isSecondLook)
        var waited: Int64 = 0
        // On a busy cluster a member may briefly fall behind, so short waits are allowed before judging.
        while waited < Self.patience {
            let waits = context.waits(facts).filter { !overrides.gates.contains($0.gate.rawValue) }
            guard let seconds = waits.map(\.seconds).max() else { break }
            for wait in waits { events.tell(wait.text) }
            news.tell { news in for wait in waits { news.note(.init(wait.gate.rawValue, .waits, wait.text)) } }
            waited += seconds
            try await rest(.seconds(seconds), before: "making any change")
            let before = facts
            facts = await gateSight.facts(context, await look(), isSecondLook: isSecondLook)
            // An agent that looked later than the others would date the same election later.
            if facts.term == before.term, let age = before.sinceElection { facts.sinceElection = age + seconds }
        }
        let report = GateReport(verdicts: context.verdicts(facts), overrides: overrides, term: facts.term)
        news.tell { $0.note(report) }
        if !isSecondLook { Output.data(report.text) }
        guard report.refusals.isEmpty else {
            throw FleetFailure(code: 3, text: "refused, nothing was changed.\n\(report.refusal)")
        }
        return report
    }

    /// In seconds. A member that has not caught up by then needs attention.
    private static let patience: Int64 = 60
}
