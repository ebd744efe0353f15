// Creates a cluster, or changes it to match an inventory. `covey apply`, the commands for members, and the agents' reconciler all use it.
// The plan is computed again under the lock, and may then lose nothing more than what was confirmed.

import Advice
import AgentProtocol
import Formats
import Inventory
import Rules
import Synchronization

package final class ApplyProcedure: Procedure {
    package static let kind = "apply"
    package static let kinds = [kind, ReconcileOperationNames.kind]

    package struct Options: Sendable {
        package var overrides = SafetyCheckOverrides()
        package var acceptsEvenCount = false
        /// Hosts that become voters, and those that become spares.
        package var adding: [String] = []
        package var removing: [String] = []
        /// Hosts whose members are removed and added again.
        package var rebuilding: [String] = []
        /// Show the plan and change nothing.
        package var isDryRun = false
        /// Receives the plan of a dry run that has passed its checks.
        package var save: (@Sendable (SavedPlan) throws(OperationError) -> Void)?
        /// The only plan that may be executed.
        package var approved: SavedPlan?
        fileprivate var isReviewed: Bool { save != nil || approved != nil }

        package init() {}
    }

    package enum Outcome: Sendable {
        case upToDate
        /// Nothing can be done about the problems that the plan lists.
        case cannotRepair
        /// A dry run has found something to do.
        case wouldChange
        case changed
    }

    package let options: OperationOptions
    /// Nil for the inventory of the open operation.
    private let target: InventoryDocument?
    /// The Raft term when the safety checks passed, so that an election in between is noticed.
    private let checkedTerm = Mutex<UInt64?>(nil)
    /// The inventory that was in effect when the target was chosen.
    private let basis: InventoryDocument?
    private let isDryRun: Bool
    private let isReviewed: Bool

    private init(_ options: OperationOptions, target: InventoryDocument?, basis: InventoryDocument?, _ command: Options = Options()) {
        isDryRun = command.isDryRun
        isReviewed = command.isReviewed
        self.options = options
        self.target = target
        self.basis = basis
    }

    package convenience init(_ arguments: [String], _ options: OperationOptions) { self.init(options, target: nil, basis: nil) }

    package static func run(_ coordinator: Coordinator, _ options: Options = Options()) async throws(OperationError) -> Outcome {
        var outcome = Outcome.upToDate
        // A plan of kind `repair` starts stopped members, and the next one does the rest.
        for isLast in [false, true] {
            let expected = coordinator.document
            var view = await coordinator.reader.observe(.full, against: expected)
            try coordinator.retireReplacedCAs(view.record?.content)
            let target = try chooseTarget(coordinator, options, view)
            let basis = view.record?.inventory
            if target != expected { view = await coordinator.reader.observe(.full, against: target) }
            let rebuilds = try options.rebuilding.map { name throws(OperationError) in
                guard let member = view.ledger?.member(named: name) else {
                    throw OperationError(.refused, text: "\(name) is not a member, so it cannot be rebuilt")
                }
                return member.memberID
            }
            var recorded = OperationOptions(rebuilds: rebuilds, acceptsEvenCount: options.acceptsEvenCount)
            recorded.overrides = options.overrides
            let procedure = ApplyProcedure(recorded, target: target, basis: basis, options)
            // Looking is always allowed, and so is finding nothing to do in a paused cluster.
            let obstacle = options.isDryRun ? nil : coordinator.obstacle(view)
            if let obstacle, view.record?.openOperation != nil { throw obstacle }

            showWhatTheClusterRemembers(coordinator, view)
            let plan = try await procedure.planOnceStarted(coordinator, target, &view)
            let changes = plan.kind == .nothing ? [] : view.record?.content.changes(by: target.inventory) ?? []
            let saved = SavedPlan(plan, file: coordinator.source.inventory, changes: changes, view.record?.content)
            try coordinator.checking { try options.approved?.check(allows: saved) }
            if options.isDryRun || coordinator.undoesChanges || (options.adding + options.removing + options.rebuilding).isEmpty {
                coordinator.console.show(changes.map { "  * \($0)\n" }.joined())
            } else {
                showPendingEdits(coordinator, view)
            }
            if plan.kind != .nothing, !options.isReviewed { showForgottenRoles(coordinator, target, view) }
            if plan.kind == .nothing, coordinator.operationToContinue(view) == nil {
                coordinator.console.show(plan, target.inventory)
                coordinator.noteIfFileIsCurrent()
                if plan.isUpToDate { try options.save?(saved) }
                return plan.isUpToDate ? outcome : .cannotRepair
            }
            if let obstacle { throw obstacle }
            if options.isDryRun {
                _ = try await procedure.propose(coordinator, view, isResuming: false)
                try options.save?(saved)
                return .wouldChange
            }
            try await coordinator.run(procedure, view: view)
            outcome = .changed
            if !plan.unhealthyMembers.isEmpty, plan.joining.isEmpty, plan.leaving.isEmpty {
                view = await coordinator.reader.observe(.full, against: target)
                let after = try await procedure.planOnceStarted(coordinator, target, &view)
                guard !after.unhealthyMembers.isEmpty else { break }
                coordinator.console.show(after.unhealthyMembers.map { "  ! \($0.host): \($0.what)\n" }.joined())
                coordinator.console.show("\(Remedy.apply) cannot repair the problems above. Run: \(Remedy.show(.status))\n")
                return .cannotRepair
            }
            guard plan.kind == .repair else { break }
            if isLast { throw OperationError(text: "members that were started have stopped again; see: \(Remedy.show(.status))") }
        }
        return outcome
    }

    private static func chooseTarget(_ coordinator: Coordinator, _ options: Options, _ view: ClusterView) throws(OperationError)
        -> InventoryDocument
    {
        let named = options.adding + options.removing + options.rebuilding
        try coordinator.checking {
            try view.checkRecordIsKnown()
            try view.checkIsDescribed(by: coordinator.inventory)
        }
        try coordinator.checkFileIsCurrent(mayUndo: options.isReviewed)
        guard !named.isEmpty else { return coordinator.document }
        let members = try coordinator.checking { try view.activeMembership() }.members.map(\.name)
        let listed = coordinator.inventory.hosts.map(\.name)
        if let unknown = named.first(where: { !listed.contains($0) && !(options.removing.contains($0) && members.contains($0)) }) {
            if view.record?.evicted.contains(unknown) == true { throw OperationError(.evicted(unknown), file: coordinator.file) }
            throw OperationError(.usage, text: "\(unknown) is not a host in \(coordinator.file)")
        }
        if !options.adding.isEmpty, options.adding.allSatisfy(members.contains), !options.removing.isEmpty,
            !options.removing.contains(where: members.contains)
        {
            coordinator.console.log(
                "! \(options.adding[0]) is already a member and \(options.removing[0]) is not; check the argument order")
        }
        var voters = Set(coordinator.inventory.voters.map(\.name) + options.adding).subtracting(options.removing)
        // A recovery may have continued from a spare's data.
        if voters.isEmpty { voters = Set(members).intersection(listed).subtracting(options.removing) }
        guard !voters.isEmpty else {
            throw OperationError(.refused, text: "COUNT: the change would leave no voters.\nTo end the cluster: \(Remedy.decommission)")
        }
        return try coordinator.checking {
            // Other absent voters join in the same plan.
            let joining = options.adding.isEmpty ? [] : voters.filter { !members.contains($0) }.sorted()
            return try coordinator.document.withVoters(voters).withoutAdoptedUnits(on: options.rebuilding + joining)
        }
    }

    /// A repair may be run from a checkout that has unrelated work.
    private static func showPendingEdits(_ coordinator: Coordinator, _ view: ClusterView) {
        guard let edits = view.record?.content.changes(by: coordinator.inventory), !edits.isEmpty else { return }
        coordinator.console.show("This ALSO applies the edits in \(coordinator.file):\n" + edits.map { "  * \($0)\n" }.joined())
    }

    /// The file may be a pulled copy with an urgent edit, and the repository's would then take those roles back.
    private static func showForgottenRoles(_ coordinator: Coordinator, _ target: InventoryDocument, _ view: ClusterView) {
        guard let record = view.record?.content else { return }
        let kept = AgentPB.InventoryDeviations(of: target.inventory, from: coordinator.source, isReviewed: false, after: record).roles
        let visible = AgentPB.InventoryDeviations(of: record.inventory.inventory, from: coordinator.source.inventory).roles
        guard case let names = record.deviations.roles.filter({ !(kept + visible).contains($0) }), !names.isEmpty else { return }
        coordinator.console.show(
            "Note: from now on, the file decides the roles of \(names.joined(separator: ", ")). Commit them wherever you keep it.\n")
    }

    private static func showWhatTheClusterRemembers(_ coordinator: Coordinator, _ view: ClusterView) {
        if let release = view.settledRelease, let members = view.ledger?.members.map(\.name),
            case let others = members.filter({ !["", release].contains(view.agents[$0]?.runningRelease ?? "") }), !others.isEmpty
        {
            coordinator.console.show(
                "Note: the cluster's release is \(release). A restart switches \(others.joined(separator: ", ")) to it. See: "
                    + "\(Remedy.show(.status))\n")
        }
        let deviations = AgentPB.InventoryDeviations(of: coordinator.inventory, from: coordinator.source.inventory)
        if let record = coordinator.reader.record, let release = record.content.release(for: coordinator.inventory),
            record.inventory.inventory.artifact.file != nil, coordinator.inventory.artifact.file == nil
        {
            coordinator.console.show("Note: the members stay on \(release.directoryName). To undo an upgrade: \(Remedy.rollBack)\n")
        }
        // Only a machine that has the file can compare it.
        if let release = coordinator.reader.record?.content.release(for: coordinator.inventory),
            let named = try? coordinator.artifact(of: coordinator.inventory, mayRun: false)?.manifest, named.sha256 != release.sha256
        {
            coordinator.console.show(
                "Note: the members stay on \(release.directoryName). To install \(named.directoryName), run: \(Remedy.upgrade)\n")
        }
        if let summary = deviations.summary(of: coordinator.inventory, file: coordinator.file) {
            coordinator.console.show("Note: \(summary).\n")
        }
    }

    private func plan(_ coordinator: Coordinator, _ target: InventoryDocument, _ view: ClusterView) throws(OperationError) -> ChangePlan {
        var desired = DesiredState(inventory: target.inventory)
        desired.overrides = options.overrides
        desired.rebuilds = Set(options.rebuilds)
        desired.acceptsEvenCount = options.acceptsEvenCount || target.inventory.allowsEvenVoters
        desired.hadData = try coordinator.environment.certificates?.isInherited() ?? false
        desired.mayRevoke = coordinator.environment.signatures.principal.isOperator
        desired.now = coordinator.environment.runtime.now
        try CertificateRenewal.checkOwnCAsAreRetired(for: target.inventory, view, coordinator.environment)
        desired.certifiesConnectors = try ConnectorSteps.check(target.inventory, view, coordinator.environment)
        desired.undoesChanges = desired.mayRevoke && self.target != nil && coordinator.undoesChanges
        if coordinator.environment.signatures.principal.isOperator, self.target != nil, let record = view.record {
            desired.endsDeviations =
                record.deviations != .init(of: target.inventory, from: coordinator.source, isReviewed: isReviewed, after: record.content)
        }
        // Agents cannot upload a release, so members keep theirs.
        if coordinator.environment.signatures.principal.isOperator,
            let release = try coordinator.pendingArtifact(of: target.inventory, mayRun: !isDryRun)
        {
            desired.release = .init(
                name: release.manifest.directoryName, sha256: release.manifest.sha256, isUnsigned: release.signature.isEmpty)
        }
        return try coordinator.checking { try ChangePlanner.plan(desired, view) }
    }

    /// A member that has just been started serves a moment later, which is waited for before it is reported as a problem.
    private func planOnceStarted(_ coordinator: Coordinator, _ target: InventoryDocument, _ view: inout ClusterView)
        async throws(OperationError)
        -> ChangePlan
    {
        let runtime = coordinator.environment.runtime
        let end = runtime.deadline(.seconds(15))
        while true {
            let plan = try plan(coordinator, target, view)
            guard plan.kind == .nothing, plan.differences.isEmpty, !plan.unhealthyMembers.isEmpty,
                plan.unhealthyMembers.allSatisfy(\.mayBeStarting), runtime.monotonic < end
            else { return plan }
            try await runtime.pause(.seconds(1), before: "planning")
            view = await coordinator.reader.observe(.full, against: target)
        }
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let target = target ?? view.record?.target ?? coordinator.document
        let plan = try plan(coordinator, target, view)
        if isResuming, plan.kind == .nothing {
            coordinator.console.show("No step is left. For the state of the cluster, run: \(Remedy.show(.status))\n")
        } else {
            coordinator.console.show(plan, target.inventory)
        }
        // An unreachable host that will have no member would only cost timeouts.
        coordinator.agents.exclude(view.unreachable.keys.filter { name in !target.inventory.voters.contains { $0.name == name } })
        if plan.kind != .nothing, let release = try coordinator.pendingArtifact(of: target.inventory, mayRun: !isDryRun),
            release.signature.isEmpty
        {
            coordinator.console.show(
                "! \(release.manifest.directoryName) IS NOT SIGNED; it will run because spec.server.artifact.allowUnsigned is set\n")
        }
        try coordinator.checking { try view.checkCanStartServer(on: plan.joining) }
        if plan.kind == .change {
            try coordinator.checking { try AccessOverrides.check(joining: plan.joining, view) }
            try await coordinator.checkCanStartMembers(on: plan.joining, target.inventory)
        }
        if !isResuming, !plan.moving.isEmpty, !options.overrides.checks.contains(SafetyCheck.certificates.rawValue) {
            try await coordinator.checkCanMove(plan.moving, target.inventory, view)
        }
        if !isResuming { try await coordinator.checkBackupTargetsAreFree(target, view, isDryRun: isDryRun) }
        try await CertificateTakeover.check(target.inventory, view, coordinator)
        try CertificateProvisioner.checkCanProvision(plan.joining + plan.moving, target.inventory, view, coordinator.environment)
        let repaired = plan.steps.compactMap { if case .repair(let name, let how) = $0.action, how.certificates { name } else { nil } }
        if !repaired.isEmpty { try CertificateProvisioner.checkCanProvision(repaired, target.inventory, view, coordinator.environment) }
        let current = view.record?.activeMembership == nil ? nil : view.record?.inventory.inventory
        try RootLimitsCheck.run(changing: current, to: target.inventory, coordinator.environment)
        if let context = plan.safetyCheckContext(target.inventory, isResuming: isResuming) {
            try target.inventory.refuseToStop(context.leaving)
            // The target no longer has the unit of a host that is rebuilt or deleted.
            if !isResuming { try current?.refuseToStop(context.leaving.filter { view.agents[$0] != nil }) }
            let term = try await SafetyChecker(coordinator).run(context, options.overrides, view).term
            // A resumed operation must not fail because its own members have come back since.
            if !isResuming { checkedTerm.withLock { $0 = term } }
        }
        var proposal = Proposal(impact: plan.impact, target: target)
        proposal.isReviewed = isReviewed
        // They take effect together with the lock.
        for case .repeatAccessChanges(let changes) in plan.steps.map(\.action) {
            proposal.change = { [now = coordinator.environment.runtime.now] in changes.apply(to: &$0, now: now) }
        }
        let isAgent = !coordinator.environment.signatures.principal.isOperator
        proposal.plan = isAgent ? ReconcileRules.fileVersion(target.inventory) : plan.hash
        (proposal.isImpactShown, proposal.requiresAllHosts) = (true, plan.kind == .bootstrap)
        return proposal
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        let view = await operation.observe(.full)
        let plan = try plan(operation.coordinator, operation.record.target, view)
        let confirmed = Int(clamping: operation.record.operation?.tolerance ?? 0)
        let hasSameBasis = basis == nil || basis == operation.record.inventory
        guard hasSameBasis, plan.impact.losses.allSatisfy(operation.record.allows), plan.impact.tolerance ?? confirmed >= confirmed else {
            throw OperationError(.refused, text: "the cluster has changed since the plan was computed; run the command again")
        }
        if var context = plan.safetyCheckContext(operation.inventory, isResuming: operation.isResumed) {
            context.termBefore = checkedTerm.withLock { $0 }
            try await SafetyChecker(operation).run(context, operation.overrides, view, isRecheck: true)
        }
        // A release that a host rejects must leave everything unchanged, so it is installed first.
        var phases = plan.rolling.isEmpty ? [] : [Phase.unlisted { try await ReleaseDistributor(operation).stage(plan.rolling) }]
        let isOperator = operation.environment.signatures.principal.isOperator
        if isOperator, plan.kind == .change || !plan.rolling.isEmpty { try await ReleaseDistributor(operation).recordIfUnknown() }
        for (index, step) in plan.steps.enumerated() {
            phases += Self.phases(step, plan, operation, mayRollBack: plan.steps[..<index].allSatisfy(\.losses.isEmpty))
        }
        if isOperator, plan.kind != .repair { phases.append(.unlisted { try await Self.recordRelease(operation, after: plan) }) }
        if isOperator { phases.append(.unlisted { try await Self.resumeSelfHealing(operation) }) }
        guard plan.kind == .repair, operation.isResumed else { return phases }
        return phases + [
            .unlisted {
                throw OperationError(.stopped, text: "the stopped members were started, and the remaining steps can now be planned")
            }
        ]
    }

    private static func recordRelease(_ operation: OpenOperation, after plan: ChangePlan) async throws(OperationError) {
        guard operation.record.release(for: operation.inventory) == nil, operation.record.activeMembership?.isMigrating == false else {
            return
        }
        try await ReleaseDistributor(operation).record(under: operation.inventory)
        if !plan.rolling.isEmpty { try await AgentReplacer(operation).replaceAll() }
    }

    /// Ends the drain of members that are back, and gives the spares what they need to join without an operator.
    private static func resumeSelfHealing(_ operation: OpenOperation) async throws(OperationError) {
        if !operation.record.drained.isEmpty {
            let members = await operation.probeMembers().members
            try await operation.commit { $0.drained.removeAll { members[$0]?.isHealthy != false } }
        }
        await CertificateProvisioner(operation).prepareSpares()
    }

    private static func phases(_ step: ChangePlan.Step, _ plan: ChangePlan, _ operation: OpenOperation, mayRollBack: Bool) -> [Phase] {
        let (hosts, members, certificates) = (HostSteps(operation), MembershipChanger(operation), CertificateProvisioner(operation))
        let tolerance = operation.overrides.checks.contains(SafetyCheck.quorum.rawValue) ? 0 : step.tolerance
        func phase(_ run: @escaping @Sendable () async throws -> Void) -> [Phase] {
            [Phase(step.action.text, outcome: { operation.record.activeMembership == nil ? "done" : await members.summary() }, run)]
        }
        switch step.action {
        case .bootstrap:
            let isReplaced = plan.ledger.map { ledger in plan.steps.contains { $0.action == .endTimeline(ledger.timeline) } } == true
            return Bootstrap(operation).phases(continuing: isReplaced ? nil : plan.ledger?.token)
        case .repeatAccessChanges:
            return []
        case .endTimeline(let timeline):
            return phase { try await operation.commit { $0.end(timeline) } }
        case .clear(let name):
            let isNeeded = operation.inventory.voters.contains { $0.name == name }
            return phase { try await isNeeded ? hosts.clearForNewMember(name) : hosts.clearIfPossible(name, reason: "returned") }
        case .prepare(let name):
            return phase {
                let reference = operation.voters.first { !plan.leaving.contains($0) && !plan.leftOut.contains($0) }
                try await SafetyChecker(operation).compareHosts([name] + (reference.map { [$0] } ?? []), operation.inventory)
                if let reference { try await AgentReplacer(operation).align(name, with: reference) }
                try await certificates.provision([name])
                try await operation.checkIsAccepted(name, ignoring: plan.leaving + plan.leftOut + plan.moving)
                try await ReleaseDistributor(operation).stageAndActivate([name])
            }
        case .add(let name):
            return phase {
                do throws(OperationError) { try await members.add(name, tolerance: tolerance) } catch {
                    guard error.cause == .catchUpFailed, mayRollBack, plan.joining.first == name else { throw error }
                    do throws(OperationError) { try await members.removeLearner(name) } catch let second {
                        throw OperationError(.stopped, text: "\(error.text); \(second.text)")
                    }
                    throw OperationError(text: error.text + "; the learner was removed, so membership is unchanged", cause: .rolledBack)
                }
            }
        case .remove(let name, let id, _):
            return phase {
                // A host that gets a new member keeps the certificates that were prepared for it.
                let keeping = plan.joining.contains(name) ? try await certificates.serials(of: name) : []
                try await ApplicationSteps(operation).waitUntilConnectorsCanLeave(name)
                try await members.remove(name, id: id, tolerance: tolerance, keeping: keeping)
                if plan.joining.contains(name), operation.record.allows(.quarantine(host: name)) { try await hosts.clearForNewMember(name) }
            }
        case .move(let name):
            let soak = Phase.unlisted { try await operation.runtime.pause(operation.environment.soak, before: "the next move") }
            return phase { try await members.move(name) } + (name == plan.moving.last ? [] : [soak])
        case .takeOverCertificates:
            return CertificateTakeover(operation).phases
        case .publish:
            return phase { try await hosts.publish() }
        case .repair(let name, let repair):
            // Stopped members are started together, because none of them may be healthy without the others.
            let units = plan.steps.compactMap { other -> String? in
                if case .repair(let host, let how) = other.action, how.unit { host } else { nil }
            }
            let repairs = Phase("repair \(name)", repair.summary) {
                if repair.certificates { try await certificates.provision([name], isForced: true) }
                if repair.unit {
                    try await MemberRestarter(operation).prepareToStart(name)
                    try await hosts.start([name])
                }
                if repair.certificates { try await certificates.verifyServedCertificates(name) }
            }
            guard name == units.last, plan.kind != .repair || plan.moving.isEmpty else { return [repairs] }
            return [repairs] + units.map { host in .unlisted { try await hosts.waitUntilHealthy(host) } }
        case .roll(let name, _):
            return name == plan.rolling.first
                ? [.unlisted { try await MemberRestarter(operation).roll(Set(plan.rolling), into: .inventory) }] : []
        case .restart:
            return [.unlisted { try await MemberRestarter(operation).restartChanged() }]
        case .enableAuthentication:
            return phase { try await members.enableAuthentication(hasServedClients: plan.kind != .bootstrap) }
        case .configureApplications:
            return phase { try await ApplicationSteps(operation).configure() }
        case .endRevokedConnections(let names):
            return [.unlisted { try await MemberRestarter(operation).roll(Set(names), into: .unchanged) }]
        }
    }

    // MARK: Aborting

    package func abortImpact(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> Impact {
        guard let membership = view.ledger else { return Impact() }
        guard membership.state == .active else { return .endingTimelines(view, clearing: membership.members.map(\.name)) }
        return Impact(
            losses: MembershipChanger.unfinished(view).flatMap { member -> [Loss] in
                let hasData = view.agents[member.name]?.isProvenEmpty == false
                return [.removeMember(name: member.name, id: member.memberID)] + (hasData ? [.quarantine(host: member.name)] : [])
            })
    }

    /// Ends an unfinished bootstrap, removes learners, and completes a removal that was already decided.
    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        guard let membership = operation.record.membership else { return }
        guard membership.state == .active else {
            guard operation.record.allows(.endTimeline(token: membership.token)) else { return }
            try await operation.commit { $0.end(membership.timeline) }
            for name in membership.members.map(\.name) { try await HostSteps(operation).clearIfPossible(name, reason: "aborted") }
            // A server that has written no data is not retired by the record, and may still be waiting for its restart.
            let agents = await operation.observe(.hosts).agents
            try await HostSteps(operation).stop(membership.members.map(\.name).filter { agents[$0]?.unit?.isEnabled == true })
            return
        }
        for member in MembershipChanger.unfinished(await operation.probeMembers(isDetailed: true))
        where operation.record.allows(.removeMember(name: member.name, id: member.memberID)) {
            let tolerance = Int(clamping: operation.record.operation?.tolerance ?? 0)
            try await MembershipChanger(operation).remove(member.name, id: member.memberID, tolerance: tolerance, reason: "aborted")
            operation.console.log(
                member.name, member.wasStarted ? "its removal had been decided, and is now complete" : "the learner was removed")
        }
    }
}
