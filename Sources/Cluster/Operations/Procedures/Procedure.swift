// A procedure is everything that one operation does to a cluster: a value that reads as the list of its steps. The operator's
// commands run it. `covey op resume` creates it again from what the operation has recorded. An agent that conducts could run the
// same one.
//
//     check     happens before the claim, so a refusal here has changed nothing
//     claim     allows one operation at a time; from then on agents refuse all others
//     steps     run one by one; each looks first, so that a resumed operation does not repeat what was done before
//     release   happens at the end; an operation that stops midway stays claimed until somebody resumes it or gives it up

import AgentAPI
import Planner
import Protobuf

package protocol Procedure: Sendable {
    /// The name under which operations record it.
    static var kind: String { get }
    /// Recorded with the operation, so that whoever resumes it can create the same procedure.
    var arguments: [String] { get }
    init(recorded arguments: [String])
    /// Whether the agents of all voters must answer, because a majority is not enough.
    var requiresAllAgents: Bool { get }
    /// These hosts need not answer: somebody has confirmed that they are off.
    var absent: Set<String> { get }

    func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError)
    /// Called under the claim, with the state at that time. `isResuming`: some of the steps may already be done.
    func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep]
    /// Called when the operation is given up midway. It undoes what can be undone, and throws when there is no way back.
    func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError)
}

extension Procedure {
    package var requiresAllAgents: Bool { false }
    package var absent: Set<String> { [] }
    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {}
    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {}
}

package struct ProcedureStep: Sendable {
    package typealias Act = @Sendable (Fleet, Fleet.LockToken) async throws(OperationError) -> Void

    /// Empty for a step that reports its own progress.
    let name: String
    /// What is true when the step is done.
    let outcome: String
    /// The gates that are judged right before the step.
    let checks: [SafetyCheck]
    let act: Act

    /// A step that gets its own line, with the time it took.
    package static func step(_ name: String, _ outcome: String, _ act: @escaping Act) -> ProcedureStep {
        ProcedureStep(name: name, outcome: outcome, checks: [], act: act)
    }

    /// A step that cannot be undone. Its conditions are checked right before it, whatever was found when the operation began.
    package static func irreversible(_ name: String, _ outcome: String, checks: [SafetyCheck], _ act: @escaping Act) -> ProcedureStep {
        ProcedureStep(name: name, outcome: outcome, checks: checks, act: act)
    }

    /// A step that reports its own progress.
    package static func selfReporting(_ act: @escaping Act) -> ProcedureStep {
        ProcedureStep(name: "", outcome: "", checks: [], act: act)
    }
}

extension Fleet {
    /// `resuming`: the stopped operation that is continued.
    package func run(_ procedure: some Procedure, resuming: AgentPB.Operation? = nil) async throws(OperationError) {
        let isResuming = resuming != nil
        try await procedure.check(self, isResuming: isResuming)
        try await withLock(
            type(of: procedure).kind, procedure.arguments, resuming: resuming, requiresAllAgents: procedure.requiresAllAgents,
            without: procedure.absent
        ) {
            lock throws(OperationError) in
            let steps = try await procedure.steps(self, lock, isResuming: isResuming)
            let progress = StepProgress(self, lock.operation.id, steps.count { !$0.name.isEmpty })
            for step in steps {
                if !step.checks.isEmpty { try await runSafetyChecks(step.checks, before: step.name, lock) }
                if step.name.isEmpty {
                    try await step.act(self, lock)
                } else {
                    try await progress.run(step.name, step.outcome) { () async throws(OperationError) in try await step.act(self, lock) }
                }
            }
        }
    }

    /// Judges gates in the middle of an operation. A gate that refuses stops the operation there.
    private func runSafetyChecks(_ checks: [SafetyCheck], before step: String, _ lock: LockToken) async throws(OperationError) {
        let view = await observe()
        guard let ledger = view.ledger else {
            throw OperationError(code: 4, text: "stopped before step \(step): no agent has a record of the cluster")
        }
        let context = SafetyCheckContext(inventory: inventory, ledger: ledger, isResuming: true, checks: checks)
        let report = SafetyCheckReport(
            verdicts: context.verdicts(await safetyFacts.facts(context, view, isRecheck: true)),
            overrides: SafetyCheckOverrides(recorded: lock.operation.arguments))
        progressPublisher.publish { $0.record(report) }
        guard report.refusals.isEmpty else { throw OperationError(code: 4, text: "stopped before step \(step).\n\(report.refusal)") }
    }
}
