// Creates a cluster, or changes it to what is wanted. `covey apply`, the commands for members, and the agents' convergence all use
// it. It makes a plan, checks the gates and claims the cluster. Then it plans and checks again, because something may have changed
// before the claim, and runs the steps.

import AgentAPI
import Inventory
import Linux
import Planner
import Protobuf

package struct ApplyProcedure: Sendable {
    package var desired: ChangePlan.DesiredState
    /// The kind that the operation records: `apply`, `members`, or `ReconcileOperationNames.kind`.
    package var kind: String
    /// The names of the voters, if they were given.
    package var arguments: [String]
    package var resuming: AgentPB.Operation?
    /// Shows the plan but changes nothing. With `usesDetailedExitCode`, the exit code is 10 when there is something to do.
    package var isDryRun = false
    package var usesDetailedExitCode = false
    /// Returns the members without data that somebody agrees to rebuild, by name, with their ids.
    package var agreedRebuilds: @Sendable (ChangePlan.DesiredState, [String: ChangePlan.ObservedState]) -> [String: String] = { _, _ in [:]
    }
    /// When the command began, in monotonic nanoseconds. The time that a bootstrap took is measured from here.
    package var startedAt = Clock.monotonic()

    package static let kinds = ["apply", "members", ReconcileOperationNames.kind]

    package init(_ desired: ChangePlan.DesiredState, _ kind: String, _ arguments: [String] = [], resuming: AgentPB.Operation? = nil) {
        self.desired = desired
        self.kind = kind
        self.arguments = arguments
        self.resuming = resuming
    }

    /// Returns the exit code.
    package func run(_ fleet: Fleet) async throws(OperationError) -> Int32 {
        var desired = desired
        // Agents cannot deliver programs, so members keep the ones they run.
        desired.release = kind == ReconcileOperationNames.kind ? nil : try ReleaseArtifact(fleet.inventory)?.desiredRelease
        let view = await fleet.observe()
        fleet.agents.skippedHosts.add(desired.attestedDead.filter { view.agents[$0] == nil && view.members[$0]?.isHealthy != true })
        if kind == "apply" && resuming == nil {
            desired.rebuilds.merge(agreedRebuilds(desired, fleet.observedState(view))) { recorded, _ in recorded }
        }
        let first = try await waitForStartingMembers(try decide(desired, fleet, view), desired, fleet)
        show(first, desired, fleet)
        // What is wrong and cannot be mended here is not said to be well.
        if first.kind == .nothing && resuming == nil { return first.isUpToDate ? 0 : 3 }
        var checkContext = first.safetyCheckContext(fleet.inventory, isResuming: resuming != nil)
        if let context = checkContext {
            try fleet.inventory.refuseToStop(context.leaving)
            let term = try await fleet.runSafetyChecks(context, desired.overrides, view).term
            // Only a new operation compares the term. A resumed one must not fail because its own members have come back since.
            if resuming == nil { checkContext?.termBefore = term }
        }
        if isDryRun { return usesDetailedExitCode ? 10 : 0 }
        // The plan is made again under the claim and must have the same hash, so the confirmation covers what is carried out.
        if let refusal = first.missingConfirmation(desired) {
            throw OperationError(code: 3, text: "refused, nothing was changed.\n\(refusal)")
        }
        let (wanted, context) = (desired, checkContext)
        try await fleet.withLock(
            kind, arguments + recorded(wanted), resuming: resuming, requiresAllAgents: first.makesCluster, plan: first.hash
        ) {
            lock throws(OperationError) in try await execute(first, wanted, context, fleet, lock)
        }
        return 0
    }

    /// A member that has just been started serves a moment later: that is waited for before anybody is told that it does not.
    private func waitForStartingMembers(_ plan: ChangePlan, _ desired: ChangePlan.DesiredState, _ fleet: Fleet) async throws(OperationError)
        -> ChangePlan
    {
        guard plan.kind == .nothing, resuming == nil, plan.differences.isEmpty, plan.unhealthyMembers.contains(where: \.mayBeStarting),
            plan.unhealthyMembers.allSatisfy(\.mayBeStarting)
        else { return plan }
        let members = fleet.inventory.hosts.filter { host in plan.unhealthyMembers.contains { $0.host == host.name } }
        let what = members.map(\.name).joined(separator: ", ") + (members.count == 1 ? " is not healthy" : " are not healthy")
        do throws(OperationError) {
            try await fleet.wait(seconds: Self.timeout, what, every: .milliseconds(500)) {
                await fleet.members(members).values.allSatisfy(\.isHealthy)
            }
        } catch { return plan }
        return try decide(desired, fleet, await fleet.observe())
    }

    /// Seconds.
    private static let timeout = 15

    private func decide(_ desired: ChangePlan.DesiredState, _ fleet: Fleet, _ view: Fleet.Observation) throws(OperationError) -> ChangePlan
    {
        do throws(ChangePlan.Refusal) { return try ChangePlan.decide(desired, fleet.observedState(view)) } catch {
            throw OperationError(code: 3, text: "refused, nothing was changed.\n\(error)")
        }
    }

    private func show(_ plan: ChangePlan, _ desired: ChangePlan.DesiredState, _ fleet: Fleet) {
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.document(plan.json(fleet.inventory))
        } else {
            TerminalOutput.data(plan.text(fleet.inventory))
        }
        if let release = desired.release, release.isUnsigned, plan.kind != .nothing {
            TerminalOutput.data("! \(release.name) IS NOT SIGNED; it will run because spec.server.artifact.allowUnsigned is set\n")
        }
    }

    /// The arguments to record for whoever resumes the operation.
    private func recorded(_ desired: ChangePlan.DesiredState) -> [String] {
        desired.attestedDead.sorted().map { "--attest-dead=\($0)" } + (desired.acceptsAnyCount ? ["--accept-even"] : [])
            + desired.rebuildArguments + desired.overrides.arguments
    }

    private func execute(
        _ first: ChangePlan, _ desired: ChangePlan.DesiredState, _ checkContext: SafetyCheckContext?, _ fleet: Fleet,
        _ lock: Fleet.LockToken
    ) async throws(OperationError) {
        let view = await fleet.observe()
        let plan = try decide(desired, fleet, view)
        guard plan.hash == first.hash else {
            throw OperationError(code: 3, text: "the cluster has changed since the plan was computed; run the command again")
        }
        if let checkContext { try await fleet.runSafetyChecks(checkContext, desired.overrides, view, isRecheck: true) }
        if plan.kind != .nothing { try await fleet.bootstrapper.clearDiscardedClusters(lock, view) }
        switch plan.kind {
        case .bootstrap: try await fleet.bootstrapper.bootstrap(lock, plan.ledger, startedAt: startedAt)
        case .change, .refresh, .roll: try await fleet.membership.perform(plan, lock, attestedDead: desired.attestedDead)
        case .nothing: break
        }
    }
}

extension ChangePlan {
    /// Creating a cluster needs the consent of every host in it.
    var makesCluster: Bool { if case .bootstrap = kind { true } else { false } }
}
