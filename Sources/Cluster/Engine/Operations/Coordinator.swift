// Runs operations: observe, propose, confirm, lock, run the phases, unlock. Operators' commands and the agents' reconciler both use it.
// An operation that stops midway stays open, so that nothing else starts until it has been resumed or aborted.

import Advice
import AgentProtocol
import Formats
import Inventory
import Rules

package struct Coordinator: Sendable {
    /// The inventory file of this machine, as it is written.
    package let source: InventoryDocument
    package private(set) var environment: Environment
    package let reader: ClusterReader

    package init(_ document: InventoryDocument, uid: String, _ environment: Environment) throws(OperationError) {
        source = document
        self.environment = environment
        reader = try ClusterReader(AgentPool(uid: uid, document.inventory, environment.transport), environment)
    }

    /// The file as the newest known record reads it. If that fails, `checkFileIsCurrent` keeps it from being applied.
    package var document: InventoryDocument { (try? reader.record?.content.resolving(source)) ?? source }
    package var inventory: Inventory { document.inventory }
    package var agents: AgentPool { reader.agents }
    package var console: any OperatorConsole { environment.console }
    package var file: String { environment.files.inventoryPath }

    /// Converts a refusal into an error whose advice names this machine's inventory file.
    package func checking<Value>(_ body: () throws -> Value) throws(OperationError) -> Value {
        do { return try body() } catch let refusal as Refusal { throw OperationError(refusal, file: file) } catch let failure
            as InventoryDocument.Failure
        {
            throw OperationError(.refused, text: "\(failure)")
        } catch {
            throw OperationError(error)
        }
    }

    // MARK: Operations

    package func run(_ procedure: some Procedure, view given: ClusterView? = nil) async throws(OperationError) {
        let view: ClusterView
        if let given { view = given } else { view = await reader.observe(.full) }
        try checking { try view.checkRecordIsKnown() }
        try retireReplacedCAs(view.record?.content)
        // A lock or a pause explains more than whatever else the checks would find.
        let (obstacle, open) = (obstacle(view), operationToContinue(view))
        let proposal: Proposal
        do throws(OperationError) { proposal = try await procedure.propose(self, view, isResuming: open != nil) } catch {
            throw error.kind == .refused && !(procedure is any EmergencyProcedure) ? obstacle ?? error : error
        }
        if let obstacle, !proposal.isEmergency, !proposal.ignoresPause || view.record?.openOperation != nil { throw obstacle }
        try await execute(procedure, proposal, view, resuming: open)
    }

    /// An agent takes over the unattended change that is open, because its coordinator may be dead.
    func operationToContinue(_ view: ClusterView) -> AgentPB.Operation? {
        view.record?.openOperation.flatMap { $0.isReconciliation && !environment.signatures.principal.isOperator ? $0 : nil }
    }

    /// A CA that was rotated away may have been stolen. A machine that still has it is treated like one that has lost the key.
    package func retireReplacedCAs(_ record: ClusterRecord?) throws(OperationError) {
        guard let record, let certificates = environment.certificates else { return }
        for role in try certificates.retireReplacedCAs(record) {
            console.log("! another machine has rotated the \(role.rawValue) CA, so this machine's copy is no longer used")
        }
    }

    /// Why no operation may start; nil if one may.
    func obstacle(_ view: ClusterView) -> OperationError? {
        if operationToContinue(view) != nil { return nil }
        if let open = view.record?.openOperation, let action = open.maintenance {
            let abort = Remedy.abort(operation: open.id)
            return OperationError(
                .locked,
                text: "cluster is locked by operation \(open.id): \(open.owner) is \(action.text)\n"
                    + "Try again when it has finished, or end it: \(abort.command(file: file))")
        }
        if let open = view.operation, open.state == "open" {
            let idle = max(0, environment.runtime.now - open.changed)
            let state =
                open.outcome.isEmpty
                ? "Wait for it to finish (\(Remedy.show(.operation(open.id)))). Its last step was \(idle) s ago. If it is no longer running"
                : "It has stopped: \(open.outcome.reported). Next"
            return OperationError(
                .locked,
                text: "cluster is locked by operation \(open.id) (\(open.kind)) of \(open.owner)\n\(state): "
                    + open.remedies.text(file: file))
        }
        guard let reason = view.record?.pauseReason, !reason.isEmpty else { return nil }
        return OperationError(
            .locked, text: "\(inventory.name) is paused: \(reason)\nTo allow operations again: \(Remedy.unpause.command(file: file))")
    }

    /// The open operation, if it has this ID.
    package func openOperation(_ id: String?, _ view: ClusterView) throws(OperationError) -> AgentPB.Operation {
        try checking { try view.checkRecordIsKnown() }
        guard let operation = view.record?.operation, id == nil || id == operation.id else {
            throw OperationError(
                .refused, text: id.map { "\($0) is not the cluster's current operation" } ?? "the cluster has no operation")
        }
        guard operation.state == "open" else {
            throw OperationError(.refused, text: "operation \(operation.id) has ended: \(operation.state)")
        }
        return operation
    }

    /// Continues the open operation with the inventory that it was started with. `overrides` and `soak` replace the recorded ones.
    package func resume(_ id: String?, overrides: SafetyCheckOverrides = .init(), soak: Duration? = nil, among kinds: [any Procedure.Type])
        async throws(OperationError)
    {
        var view = await reader.observe(.hosts)
        let open = try openOperation(id, view)
        if open.maintenance != nil, let obstacle = obstacle(view) { throw obstacle }
        let target = view.record?.target ?? document
        if target.inventory.digest != inventory.digest {
            // Hosts chose that inventory, so resuming would lend it the operator's signature.
            guard !open.isOwnedByAgent else {
                let abort = Remedy.abort(operation: open.id)
                throw OperationError(
                    .refused,
                    text:
                        "\(open.id) applies the hosts' inventory file, which differs from \(file). "
                        + "Use that file, or: \(abort.command(file: file))")
            }
            console.log("\(open.id) continues with the inventory that it was started with")
        }
        agents.exclude(open.excludedHosts)
        view = await reader.observe(.full, against: target)
        guard let kind = kinds.first(where: { $0.kinds.contains(open.kind) }) else { return try await abort(open.id, among: kinds) }
        guard var options = open.options else {
            let abort = Remedy.abort(operation: open.id).command(file: file)
            throw OperationError(.refused, text: "an older release has started \(open.id). End it, and repeat the command: \(abort)")
        }
        if !overrides.checks.isEmpty { options.overrides = overrides }
        let procedure = try kind.init(open.arguments, options)
        _ = try openOperation(open.id, view)
        try retireReplacedCAs(view.record?.content)
        var coordinator = self
        coordinator.environment.soak = soak ?? (open.isOwnedByAgent ? environment.soak : .seconds(options.soakSeconds))
        do throws(OperationError) {
            try await coordinator.execute(procedure, try await procedure.propose(self, view, isResuming: true), view, resuming: open)
        } catch var error {
            guard error.kind == .refused else { throw error }
            let abort = Remedy.abort(operation: open.id)
            error.text += "\n\(open.id) is still open. To give it up: \(abort.command(file: file))"
            throw error
        }
    }

    /// Undoes what can be undone, and closes the operation even if that fails, because `covey apply` plans from any state.
    package func abort(_ id: String?, among kinds: [any Procedure.Type]) async throws(OperationError) {
        agents.exclude(try openOperation(id, await reader.observe(.hosts, policy: .probe)).options?.distrusted ?? [])
        let view = await reader.observe(.full)
        let open = try openOperation(id, view)
        let kind = kinds.first { $0.kinds.contains(open.kind) }
        let procedure = try open.options.flatMap { options throws(OperationError) in try kind?.init(open.arguments, options) }
        var proposal = Proposal(impact: try procedure?.abortImpact(self, view) ?? Impact())
        proposal.plan = open.plan
        agents.exclude(view.unreachable.keys)
        environment.runtime.deferSignals(true)
        defer { environment.runtime.deferSignals(false) }
        let operation = try await begin(open.kind, open.arguments, open.options, proposal, view, resuming: open)
        var failure: OperationError?
        do throws(OperationError) {
            try await operation.withHeartbeats { () async throws(OperationError) in try await procedure?.abort(operation) }
        } catch { failure = error }
        try await operation.close("aborted", "by \(environment.owner)", isAborted: true)
        console.log("operation \(open.id) was aborted")
        if open.options == nil, open.maintenance == nil {
            console.log("! an older release has started it, so nothing was undone. Repeat its command, or see: \(Remedy.show(.status))")
        }
        if open.maintenance != nil { console.log("the agents will try again; to prevent that: \(Remedy.pause)") }
        guard let failure else { return }
        let remedy = procedure?.completionOfAbort ?? .apply
        throw OperationError(text: "the rollback is incomplete: \(failure.text)\nTo complete it: \(remedy.command(file: file))")
    }

    private func execute(_ procedure: some Procedure, _ proposal: Proposal, _ view: ClusterView, resuming: AgentPB.Operation?)
        async throws(OperationError)
    {
        let kind = resuming?.kind ?? (environment.signatures.principal.isOperator ? type(of: procedure).kind : ReconcileOperationNames.kind)
        var options = procedure.options
        if kind != ReconcileOperationNames.kind { options.soakSeconds = environment.soak.components.seconds }
        if let resuming {
            options.source = resuming.options?.source
        } else if let target = proposal.target, environment.signatures.principal.isOperator {
            options.source = .init(
                fingerprint: .init(source.inventory),
                deviations: .init(of: target.inventory, from: source, isReviewed: proposal.isReviewed, after: view.record?.content))
        }
        let operation = try await begin(kind, procedure.arguments, options, proposal, view, resuming: resuming)
        defer { environment.runtime.deferSignals(false) }
        do throws(OperationError) {
            try await operation.withHeartbeats { () async throws(OperationError) in
                try await operation.run(try await procedure.phases(operation))
            }
            try await operation.close("done", "")
            if operation.hasMadeChanges { console.noteCompletedChange() }
        } catch {
            throw await handle(error, of: operation)
        }
    }

    /// Takes the lock for an agent's maintenance, or takes it over from the open operation.
    func begin(_ action: MaintenanceAction, _ view: ClusterView) async throws(OperationError) -> OpenOperation {
        agents.exclude(view.unreachable.keys)
        var proposal = Proposal()
        proposal.plan = view.record?.abortedFileVersion ?? ""
        return try await begin(action.kind, action.arguments, nil, proposal, view, resuming: view.record?.openOperation)
    }

    /// Has the losses confirmed, and takes the lock.
    private func begin(
        _ kind: String, _ arguments: [String], _ options: OperationOptions?, _ proposal: Proposal, _ view: ClusterView,
        resuming: AgentPB.Operation?
    ) async throws(OperationError) -> OpenOperation {
        let isEnding = proposal.impact.losses.contains(.endTimeline(token: view.ledger?.token ?? ""))
        try checking {
            try view.checkIsDescribed(by: inventory, isEnding: isEnding)
            // A restore has its own check, which can also consult the backups.
            guard kind != AgentPB.Operation.recoveryKind else { return }
            try view.checkHostsHaveCluster(isEnding: isEnding)
            guard view.record == nil, !environment.isSuccessor, try environment.certificates?.isInherited() == true else { return }
            throw Refusal(
                "HOSTS", "these hosts have never had the record of cluster \(agents.uid), and would get full access to it",
                "For a NEW, EMPTY cluster, give the inventory another metadata.uid. Only if this one is dead or was never created, keep "
                    + "its identity with: \(Remedy.apply.command(file: file)) --successor\nTo get its data back", .restore)
        }
        try await ClonedHostCheck.run(view, agents, environment.transport)
        var impact = proposal.impact
        if let resuming {
            impact.losses.removeAll { resuming.losses.contains($0.key) }
            if let tolerance = impact.tolerance, tolerance < resuming.tolerance { impact.losses.append(.lowerTolerance(tolerance)) }
        }
        // A plan has them already.
        if resuming == nil, !proposal.isImpactShown, let target = proposal.target {
            let isGradual = kind != AgentPB.Operation.recoveryKind
            impact.losses += Applications(view, now: environment.runtime.now)?.losses(under: target.inventory, isGradual: isGradual) ?? []
            impact.losses += Loss.ofBackups(view.record?.content, under: target.inventory)
        }
        let substitutes = proposal.acceptors.isEmpty && environment.signatures.principal.isOperator ? view.substituteVoters : nil
        if substitutes != nil {
            impact.losses.append(.bypassHosts(view.ledger?.voters.map(\.name).filter { view.agents[$0] == nil } ?? []))
        }
        if resuming == nil, proposal.isEmergency, let open = view.record?.openOperation {
            console.show("  - The open operation \(open.id) is ended as it stands. Afterwards, see: \(Remedy.show(.status))\n")
        }
        // A running cluster knows its revocations, whereas this machine's may have been made in a copy.
        let mayLackRevocations = view.ledger == nil || kind == AgentPB.Operation.recoveryKind && resuming == nil
        let revoked = mayLackRevocations ? try revocationsOnlyHere(view) : []
        if view.ledger != nil, case let owners = Set(revoked.map(\.owner)).sorted(), !owners.isEmpty {
            console.show("  - These are REVOKED, as they are on this machine: \(owners.joined(separator: ", "))\n")
        }
        if !proposal.isImpactShown || impact.losses != proposal.impact.losses { console.show(impact.text) }
        #if PLANTED_DEFECTS
            try await console.confirm(PlantedDefect.noConfirmation.isPlanted ? Impact(tolerance: impact.tolerance) : impact)
        #else
            try await console.confirm(impact)
        #endif
        environment.runtime.deferSignals(true)

        let (uid, document, now, owner) = (agents.uid, document, environment.runtime.now, environment.owner)
        let (id, losses, tolerance) = (
            "\(kind)-\(hex16(environment.runtime.random()).suffix(6))", impact.losses.map(\.key), impact.tolerance
        )
        // These certificates are issued without the lock. They are recorded now, so that any machine can revoke them.
        let enrolled = try environment.certificates?.issued().filter { $0.ca == CAKind.agent.rawValue || !$0.belongsToHost } ?? []
        let isOperator = environment.signatures.principal.isOperator
        let abandoned = isOperator ? view.certificatesOfReplacedSpares : []
        // After the loss of all hosts, only this machine knows whose signatures on earlier backups count.
        let backupCAs = try environment.certificates?.backupCAs() ?? []
        let evicted = try environment.certificates?.evictedHosts() ?? []
        let isInherited = try environment.certificates?.isInherited() ?? false
        let ofKit = view.record == nil ? try environment.certificates?.recordOfKit() : nil
        let takeover: OperationLock.Request.Takeover = resuming.map { .operation($0.id) } ?? (proposal.isEmergency ? .always : .never)
        let request = OperationLock.Request(
            takeover: takeover, requiresAllHosts: proposal.requiresAllHosts, startsEra: !proposal.acceptors.isEmpty || substitutes != nil)
        let lock = try await OperationLock.acquire(request, view, reader, environment) { head, ballot in
            var record = head ?? ClusterRecord(uid: uid, inventory: proposal.target ?? document)
            if head == nil {
                record.caHistory = backupCAs
                record.evicted = evicted
                if let ofKit { record.inheritTrust(from: ofKit, now: now) }
            }
            var operation = AgentPB.Operation(id: id, kind: kind, state: "open", began: now, acceptors: proposal.acceptors)
            if resuming != nil, let open = record.openOperation { operation = open } else { record.target = record.inventory }
            (operation.arguments, operation.owner, operation.epoch, operation.outcome) = (arguments, owner, ballot.epoch, "")
            (operation.plan, operation.tolerance) = (proposal.plan, tolerance.map(Int64.init) ?? operation.tolerance)
            operation.isBlocked = false
            operation.losses += losses
            operation.options = options
            record.operation = operation
            record.target = proposal.target ?? record.target
            let absent = record.hosts.map(\.name).filter { view.agents[$0] == nil }
            if isOperator {
                let isOlderThanList = head == nil ? isInherited || operation.isRecovery : record.agents.entries.isEmpty
                if isOlderThanList { record.agents.unknownUntil = now }
                record.agents.start(absent: absent, issued: record.issued)
                record.issued.addMissingAddresses(from: record.inventory.inventory)
            }
            let known = Set((record.issued + record.revoked).map(\.serial))
            record.issued += enrolled.filter { !known.contains($0.serial) }
            let unwanted = revoked + abandoned + record.issued.filter { record.evicted.contains($0.owner) }
            if !unwanted.isEmpty { record.revoke(unwanted, now: now) }
            if let substitutes, record.membership?.token == view.ledger?.token { record.membership?.setVoters(substitutes) }
            proposal.change(&record)
            let presented = view.presentedAgents.filter { !record.hosts.lists($0.host, elsewhereThan: agents.address(of: $0.host)) }
            if isOperator { AgentAllowlist.update(in: &record, presented: presented, now: now) }
            return record
        }
        guard let record = await lock.head?.content else { throw OperationError(text: "the lock has no record") }
        // The record may be newer than the one that the proposal was made for.
        try retireReplacedCAs(record)
        console.log("op \(record.operation?.id ?? id) · epoch \(lock.ballot.epoch) · \(owner)")
        return OpenOperation(lock, record, self, isResumed: resuming != nil)
    }

    private func revocationsOnlyHere(_ view: ClusterView) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        let recorded = Set((view.record?.revoked ?? []).map(\.serial))
        return try environment.certificates?.revoked().filter { !recorded.contains($0.serial) } ?? []
    }

    /// Closes the operation unless it has to be continued, and then says how to do that.
    private func handle(_ error: OperationError, of operation: OpenOperation) async -> OperationError {
        let isUnchanged = !operation.isResumed && !operation.hasMadeChanges
        var open = operation.record.operation ?? AgentPB.Operation(id: operation.id)
        // A host that still cannot carry out its step needs a repair, and most repairs need the lock.
        let isRepeated = operation.isResumed && (error.cause == .stepRefused || error.cause == .stepFailed)
        if !open.isRecovery {
            open.isBlocked = error.isMemberBroken || isRepeated
        } else if open.hasEndedOldTimeline {
            // Until clients are admitted, a restore can start again on another host without any loss.
            let isRepeatable = open.repeatedRestore != nil && operation.record.membership?.isClosed == true
            open.isBlocked = isRepeatable && (isRepeated || operation.isResumed && error.isMemberBroken)
        } else {
            open.isBlocked = error.cause == .backupUnreadable || isRepeated
        }
        do throws(OperationError) {
            if error.cause == .rolledBack {
                try await operation.close("aborted", error.text)
                return error
            }
            if isUnchanged {
                try await operation.close("failed", error.text)
                if error.kind == .refused { return error }
                // A competing command has lost the majority, but has a promise of this host.
                if error.cause == .fenced { return OperationError(.locked, text: "\(error.text); run the command again") }
                return OperationError(
                    text: "\(error.text)\nNothing was changed by this operation, and it is closed.")
            }
            try await operation.commit { [isBlocked = open.isBlocked] in
                $0.operation?.outcome = error.text.reported
                $0.operation?.isBlocked = isBlocked
            }
        } catch let second where second.cause == .fenced {
            return OperationError(.locked, text: "\(operation.id) was taken over, so this command has stopped: \(second.text)")
        } catch {
            // The operation stays open, which the message below explains.
        }
        let view = await reader.observe(.health, policy: .probe)
        let report = ClusterReport(operation.inventory, view, file: file, now: environment.runtime.wall)
        let isDown = report.level >= .noQuorum && view.record?.activeMembership != nil && !operation.record.allows(.outage)
        var lines = ["STOPPED: \(error.text)"]
        if isDown {
            let state = "\(report.level.name): \(report.votersHealthy) of \(report.voters) voters are known to serve"
            lines.append("current state: " + state + (report.wayToQuorum.map { "; \($0)" } ?? ""))
        }
        // Resuming is pointless until the voters' agents are back.
        let absent = view.unreachable.keys.filter { !agents.excluded.contains($0) && operation.inventory.voters.map(\.name).contains($0) }
        if let host = absent.min() {
            // Without a quorum, not even an abort can be decided.
            let otherwise = open.hasEndedOldTimeline || isDown ? open.repeatedRestore ?? .recover : .abort(operation: operation.id)
            let start = Remedy.startAgent(host: host, unit: agents.instance.unit)
            lines.append("first: \(start). If \(host) is lost: \(otherwise.command(file: file))")
        }
        lines.append("next: \(open.remedies.text(file: file))")
        return OperationError(.stopped, text: lines.joined(separator: "\n"))
    }

    // MARK: The inventory file

    /// Whether the file takes back changes that were applied recently.
    var undoesChanges: Bool { reader.record?.content.isUndone(by: source.inventory, resolved: inventory) == true }

    /// Refuses an outdated file. One that was current before it was edited may undo changes.
    package func checkFileIsCurrent(mayUndo: Bool = false) throws(OperationError) {
        guard let record = reader.record?.content else { return }
        try checking {
            try ChangePlanner.checkInventoryIsCurrent(record.resolving(source).inventory, record)
            guard !mayUndo, environment.signatures.principal.isOperator, undoesChanges,
                try environment.files.lastMatchedVersion() != record.fileVersion
            else { return }
            throw Refusal(
                "OUTDATED", "\(file) would undo changes that were applied from another copy of it",
                "Update your checkout, or fetch the inventory in effect. To undo them on purpose, apply a saved plan", .pull, .savePlan)
        }
    }

    /// For commands that put the file into effect without a plan. `settings` are the paths of those that are the command's subject.
    package func checkFileChanges(only settings: [String], _ view: ClusterView) throws(OperationError) {
        guard let edits = view.record?.inventory.inventory.edits(by: inventory, except: settings), !edits.isEmpty else { return }
        throw OperationError(
            .refused,
            text: "\(file) has other edits, which this command would put into effect:\n" + edits.map { "  * \($0)\n" }.joined()
                + "Take them back, or first apply them: \(Remedy.apply.command(file: file))")
    }

    func noteIfFileIsCurrent(_ written: InventoryDocument? = nil) {
        guard let record = reader.record, (written ?? document).inventory.digest == record.inventory.inventory.digest else { return }
        do throws(OperationError) { try environment.files.rememberMatch(with: record.fileVersion) } catch {
            console.log("! cannot note on this machine that \(file) is current: \(error)")
        }
    }

    /// Replaces this machine's file with the inventory in effect, but keeps its SSH settings and takes no hooks. Returns nil if they
    /// already agree.
    package func pull(saving save: (InventoryDocument) throws -> Void = { _ in }) async throws(OperationError) -> InventoryDocument? {
        let view = await reader.observe(.hosts)
        try checking { if view.record == nil { _ = try view.activeMembership() } }
        try retireReplacedCAs(view.record?.content)
        noteIfFileIsCurrent()
        guard let current = view.record?.inventory,
            current.inventory.digest != source.inventory.digest || current.inventory.generation != inventory.generation
        else { return nil }
        let pulled = try checking { try current.withoutLocalSettings.with(inventory.ssh).withUID(agents.uid) }
        do { try save(source) } catch { throw OperationError(error) }
        try environment.files.replaceInventory(source, with: pulled)
        noteIfFileIsCurrent(pulled)
        return pulled
    }
}

/// A procedure that replaces an open operation, so its own refusals are what the operator needs to see.
protocol EmergencyProcedure: Procedure {}
