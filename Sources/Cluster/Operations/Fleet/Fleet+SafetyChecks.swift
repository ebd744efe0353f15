// Checks the gates before anything is changed, and once more under the claim.

import AgentAPI
import Inventory
import Planner

extension Fleet {
    /// For procedures that give hosts the inventory without making a plan.
    package func refuseOldInventory(_ view: Observation) throws(OperationError) {
        do throws(ChangePlan.Refusal) { try ChangePlan.checkGeneration(inventory, observedState(view), mayDiffer: true) } catch {
            throw OperationError(code: 3, text: "refused.\n\(error)")
        }
    }

    /// Throws when a gate refuses. The second look happens under the claim and does not measure disks again.
    @discardableResult
    package func runSafetyChecks(
        _ context: SafetyCheckContext, _ overrides: SafetyCheckOverrides, _ view: Observation, isRecheck: Bool = false
    )
        async throws(OperationError) -> SafetyCheckReport
    {
        var context = context
        if isRecheck { context.checks.removeAll { $0 == .disk } }
        var facts = await safetyFacts.facts(context, view, isRecheck: isRecheck)
        var waited: Int64 = 0
        // On a busy cluster a member may briefly fall behind, so short waits are allowed before judging.
        while waited < Self.timeout {
            let waits = context.waits(facts).filter { !overrides.checks.contains($0.check.rawValue) }
            guard let seconds = waits.map(\.seconds).max() else { break }
            for wait in waits { events.log(wait.text) }
            progressPublisher.publish { status in for wait in waits { status.record(.init(wait.check.rawValue, .waits, wait.text)) } }
            waited += seconds
            try await sleep(.seconds(seconds), before: "making any change")
            let before = facts
            facts = await safetyFacts.facts(context, await observe(), isRecheck: isRecheck)
            // An agent that looked later than the others would date the same election later.
            if facts.term == before.term, let age = before.sinceElection { facts.sinceElection = age + seconds }
        }
        let report = SafetyCheckReport(verdicts: context.verdicts(facts), overrides: overrides, term: facts.term)
        progressPublisher.publish { $0.record(report) }
        if !isRecheck { TerminalOutput.data(report.text) }
        guard report.refusals.isEmpty else {
            throw OperationError(code: 3, text: "refused, nothing was changed.\n\(report.refusal)")
        }
        return report
    }

    /// In seconds. A member that has not caught up by then needs attention.
    private static let timeout: Int64 = 60
}
