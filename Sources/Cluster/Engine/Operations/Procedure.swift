// A procedure is one kind of operation. It is checked and confirmed before the lock is taken, and then runs as a flat list of phases. Each
// phase observes before it acts, so `covey op resume` can run the same list again.

import Advice
import AgentProtocol
import Inventory
import Rules

package protocol Procedure: Sendable {
    /// The name under which the record lists the operation.
    static var kind: String { get }
    /// The recorded kinds that this procedure resumes.
    static var kinds: [String] { get }
    /// Both are recorded with the operation, so that any operator can resume it.
    var arguments: [String] { get }
    var options: OperationOptions { get }
    init(_ arguments: [String], _ options: OperationOptions) throws(OperationError)

    /// Checks the preconditions, and describes the operation. Nothing is changed. `view` is a full one.
    func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal
    func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase]
    /// What aborting would give up. Throws if the operation can no longer be aborted.
    func abortImpact(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> Impact
    /// Undoes what can be undone.
    func abort(_ operation: OpenOperation) async throws(OperationError)
    /// What to run later if that fails.
    var completionOfAbort: Remedy { get }
}

extension Procedure {
    package static var kinds: [String] { [kind] }
    package var arguments: [String] { [] }
    package var options: OperationOptions { OperationOptions() }
    package var completionOfAbort: Remedy { .apply }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        Proposal()
    }
    package func abortImpact(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> Impact { Impact() }
    package func abort(_ operation: OpenOperation) async throws(OperationError) {}
}

/// The terms on which an operation is opened.
package struct Proposal: Sendable {
    package var impact = Impact()
    /// The losses were already shown as part of a plan.
    package var isImpactShown = false
    /// The inventory to put into effect; nil to keep the one in effect.
    package var target: InventoryDocument?
    /// The operator's file is that of a saved plan.
    package var isReviewed = false
    /// Identifies the plan in the audit log.
    package var plan = ""
    /// Every voter's host must take part, and not only a majority.
    package var requiresAllHosts = false
    /// For a recovery: the hosts that decide instead of the voters.
    package var acceptors: [String] = []
    /// The operation replaces an open one, and ignores a pause.
    package var isEmergency = false
    package var ignoresPause = false
    /// A change that is committed together with the opening record.
    package var change: @Sendable (inout ClusterRecord) -> Void = { _ in }

    package init(impact: Impact = Impact(), target: InventoryDocument? = nil) { (self.impact, self.target) = (impact, target) }
}

package struct Phase: Sendable {
    /// Empty for a phase that reports its own progress.
    let name: String
    /// What is true when the phase is done.
    let outcome: @Sendable () async -> String
    let run: @Sendable () async throws -> Void

    package init(_ name: String, _ outcome: String, _ run: @escaping @Sendable () async throws -> Void) {
        self.init(name, outcome: { outcome }, run)
    }

    package init(_ name: String, outcome: @escaping @Sendable () async -> String, _ run: @escaping @Sendable () async throws -> Void) {
        (self.name, self.outcome, self.run) = (name, outcome, run)
    }

    /// A phase without a progress line and without hooks.
    package static func unlisted(_ run: @escaping @Sendable () async throws -> Void) -> Phase { Phase("", "", run) }
}

extension OpenOperation {
    /// Runs the phases in order, with the operator's hooks around each.
    package func run(_ phases: [Phase]) async throws(OperationError) {
        var context = HookContext(operation: id, name: "", number: 0, count: phases.count { !$0.name.isEmpty })
        for phase in phases {
            guard !phase.name.isEmpty else {
                do { try await phase.run() } catch { throw OperationError(error) }
                continue
            }
            (context.name, context.number) = (phase.name, context.number + 1)
            let title = "\(context.number)/\(context.count) \(phase.name)"
            try runtime.checkInterruption(before: title)
            await report { $0.step = "\(context.number) of \(context.count): \(phase.name)" }
            try await console.runHook(.beforeStep, context)
            let start = runtime.monotonic
            do { try await phase.run() } catch {
                console.log("[FAIL] \(title)  \(error)")
                context.failure = "\(error)"
                await runOptionalHook(.onFailure, context)
                throw OperationError(error)
            }
            let elapsed = runtime.elapsed(since: start)
            console.log("[ok ] \(title)  \(await phase.outcome())  \(elapsed)")
            await runOptionalHook(.afterStep, context)
        }
    }

    private func runOptionalHook(_ event: Hooks.Event, _ context: HookContext) async {
        do throws(OperationError) { try await console.runHook(event, context) } catch { console.log(error.text) }
    }
}
