// This host's part in deciding the cluster record: it promises ballots, accepts records, and fences the steps of every ballot but the
// latest. It is the acceptor of Multi-Paxos, with each record containing the whole state (ADR 30).

import Advice
import AgentProtocol
import Inventory
import Primitives
import Protobuf

/// Proof that a step belongs to the open operation, and that its coordinator holds the lock. Only `RecordAcceptor` creates one.
package struct AuthorizedStep: Sendable {
    package let header: AgentPB.StepHeader
    package let caller: Principal
    package let record: ClusterRecord
    package let operation: AgentPB.Operation

    /// The inventory that the operation puts into effect.
    package var inventory: Inventory { record.target.inventory }
}

/// What a step affects. It decides which maintenance operations may use the step.
package enum StepScope: Sendable {
    /// The host's server, data, release or certificates.
    case host
    /// Only the files that follow from the record.
    case files
    /// The cluster, through a call that `MemberGuard` checks.
    case cluster
}

/// Who vouches for a record. That matters if its signer is no longer an operator.
package enum RecordSource: Sendable {
    case `operator`
    case oneHost
    /// What each of the other hosts has reported.
    case hosts([String: AgentPB.SignedRecord])
}

package final class RecordAcceptor {
    /// Why this host would not declare a member dead; nil if it would.
    package var objectionToReplacing: (_ member: String, ClusterRecord) -> String? = { name, _ in "it has not observed \(name)" }

    private let host: HostRecord
    private let system: any HostSystem
    private let signatures: any SignatureScheme
    private var stored: VerifiedRecord?
    private var promised: AgentPB.SignedBallot?
    /// Why the files could not be read. The host then takes part in nothing, because it may have promised anything.
    private var readFailures: (record: String?, promise: String?) = ("not read yet", "not read yet")
    private var readFailure: String? { readFailures.promise ?? readFailures.record }
    /// No copy of the record is intact, and reading one has failed. It may be newer than any that arrives, so it is not overwritten.
    private var isRecordInaccessible = false
    private var isPromiseInaccessible = false
    /// Why the last write failed.
    private var writeFailure: String?
    /// Whether `stored` is on the disk.
    private var isDurable = true
    /// The last proposal that this host has signed.
    private var endorsed: ClusterRecord?

    package init(_ host: HostRecord, _ system: any HostSystem, _ signatures: any SignatureScheme) {
        (self.host, self.system, self.signatures) = (host, system, signatures)
    }

    /// Nil only if the host is known never to have had a record.
    package func record() throws(AgentError) -> VerifiedRecord? {
        load()
        if stored == nil, let readFailure { throw AgentError(.unavailable, "\(host.name): \(readFailure)") }
        return stored
    }

    package func describe(_ report: inout AgentPB.ObserveResponse) {
        load()
        (report.host, report.address) = (host.name, host.address)
        (report.record, report.promise, report.recordProblem) = (stored?.signed, promised, readFailure ?? writeFailure ?? "")
        report.isRecordDamaged = readFailure != nil && !isRecordInaccessible && !isPromiseInaccessible
    }

    private var ballot: AgentPB.Ballot { max(promised?.ballot ?? .init(), stored?.ballot ?? .init()) }
    private var verifier: RecordVerifier { RecordVerifier(uid: host.uid, scheme: signatures, known: stored) }

    // MARK: Callers

    /// The first check of every request.
    package func checkAddressee(uid: String, host name: String) throws(AgentError) {
        #if PLANTED_DEFECTS
            if PlantedDefect.sharedIdentity.isPlanted { return }
        #endif
        guard uid == host.uid else {
            throw AgentError(.denied, "this host belongs to cluster \(host.cluster) (\(host.uid)), and the request is for \(uid.reported)")
        }
        guard name == host.name else { throw AgentError(.denied, "this host is \(host.name), and the request is for \(name.reported)") }
    }

    /// `serial` is that of the caller's certificate. A host without a record admits any caller, who may bring it one.
    package func checkIsListed(_ caller: Principal, serial: String) throws(AgentError) {
        load()
        if case .agent(let name) = caller, stored?.agents.admits(name, serial: serial) == false {
            throw AgentError(
                .denied, "\(host.name): the cluster record does not list this agent of \(name). An operator must run: \(Remedy.apply)")
        }
        guard stored?.content.lists(caller) == false else { return }
        throw AgentError(.denied, "\(host.name): the cluster record does not list \(caller), who needs a new grant")
    }

    /// A certificate proves who an agent is, but not that its host still belongs to the cluster.
    package func authorize(_ caller: Principal) throws(AgentError) {
        guard case .agent(let name) = caller, let record = try record() else { return }
        let isKnown = (record.hosts + (system.inventoryFile()?.inventory.hosts ?? [])).contains { $0.name == name }
        guard isKnown, !record.evicted.contains(name) else {
            throw AgentError(.denied, "\(host.name): \(caller) is not, or is no longer, a host of this cluster")
        }
    }

    /// Fences a step. A refusal is written to the audit log.
    package func authorizeStep(_ header: AgentPB.StepHeader?, by caller: Principal, allowsAgents: Bool, scope: StepScope = .host)
        throws(AgentError) -> AuthorizedStep
    {
        guard let header, header.cluster == host.cluster else {
            throw AgentError(.invalidRequest, "\(host.name): the step does not name cluster \(host.cluster)")
        }
        do throws(AgentError) {
            try requireReadableState()
            guard let record = stored?.content, let operation = record.operation, record.ballot >= header.ballot ?? .init() else {
                throw AgentError(.unavailable, "\(host.name) has not received the record of operation \(header.operation)")
            }
            #if PLANTED_DEFECTS
                if PlantedDefect.noFencing.isPlanted {
                    return AuthorizedStep(header: header, caller: caller, record: record, operation: operation)
                }
            #endif
            guard header.ballot == ballot, record.ballot == ballot, header.operation == operation.id else {
                throw AgentError(
                    .fenced, "operation \(header.operation) has lost the lock: \(ballot.coordinator) holds epoch \(ballot.epoch)")
            }
            guard operation.state == "open" else { throw AgentError(.fenced, "operation \(operation.id) has ended: \(operation.state)") }
            guard ballot.coordinator == caller.description, caller.isOperator || allowsAgents else {
                throw AgentError(.denied, "\(host.name): \(caller) may not request the step \(header.step)")
            }
            if let action = operation.maintenance, !caller.isOperator {
                guard allows(scope, during: action, record) else {
                    throw AgentError(.denied, "\(host.name): \(action.text) does not need the step \(header.step)")
                }
            } else if !caller.isOperator {
                try requireOwnFile(equals: record.target)
            }
            return AuthorizedStep(header: header, caller: caller, record: record, operation: operation)
        } catch {
            // The refusal stands even if it cannot be recorded.
            try? system.audit(AuditEntry(step: header.step, phase: .refused, result: "\(header.operation): \(error.message)"))
            throw error
        }
    }

    private func allows(_ scope: StepScope, during action: MaintenanceAction, _ record: ClusterRecord) -> Bool {
        guard case .replace(let hosts) = action else { return scope == .cluster }
        return scope != .host || record.joining.contains(host.name)
            || hosts?.new == host.name && record.membership?.member(named: host.name) == nil
    }

    private func requireOwnFile(equals document: InventoryDocument) throws(AgentError) {
        // A file that cannot be resolved equals nothing.
        let own = (try? system.inventoryFile().map { try stored?.content.resolving($0) ?? $0 })?.inventory
        let other = document.inventory
        guard own?.digest == other.digest, own?.generation == other.generation else {
            throw AgentError(.denied, "\(host.name): this host's inventory file is missing, or differs from the operation's inventory")
        }
    }

    // MARK: Paxos

    package func promise(_ request: AgentPB.PromiseRequest, by caller: Principal) throws(AgentError) -> AgentPB.PromiseResponse {
        load()
        // Only an operator can bring a host back that has lost its state. It then counts like a host without a record.
        if !caller.isOperator { try requireReadableState() }
        guard let signed = request.ballot, let (wanted, coordinator) = verifier.verify(signed), coordinator == caller else {
            throw AgentError(.denied, "\(host.name): the ballot is not signed by \(caller)")
        }
        if wanted == promised?.ballot { return AgentPB.PromiseResponse(record: stored?.signed) }
        if let refusal = refusal(of: wanted, by: caller, takesOver: request.takesOver) {
            try system.audit(AuditEntry(step: "lock", phase: .refused, result: refusal))
            return AgentPB.PromiseResponse(refusal: refusal, record: stored?.signed)
        }
        invariant(wanted > ballot, "promises only rise")
        try persist { () throws(AgentError) in
            try system.audit(AuditEntry(step: "lock", phase: .intent, result: "epoch \(wanted.epoch), round \(wanted.round)"))
            try system.write(signed.encoded(), to: .promise)
        }
        defer { (promised, readFailures.promise) = (signed, nil) }
        return AgentPB.PromiseResponse(record: readFailure == nil ? stored?.signed : nil)
    }

    private func refusal(of wanted: AgentPB.Ballot, by caller: Principal, takesOver: Bool) -> String? {
        guard wanted > ballot else {
            return "\(ballot.coordinator) has locked the cluster first (\(host.name) is at epoch \(ballot.epoch))"
        }
        if let open = stored?.openOperation, !takesOver || !caller.isOperator && !open.isOwnedByAgent {
            return "cluster is locked by operation \(open.id) (\(open.kind)) of \(open.owner)"
        }
        // An agent can only continue an epoch that an operator has finished with, so it cannot outbid one.
        guard caller.isOperator || stored?.ballot.isSameEpoch(as: wanted) == true else {
            return "\(host.name) does not accept an unattended change in epoch \(wanted.epoch)"
        }
        return nil
    }

    /// Acknowledges a record only if it is on the disk, and no higher ballot has been promised.
    package func accept(_ signed: AgentPB.SignedRecord, from source: RecordSource = .oneHost) throws(AgentError) -> AgentPB.AcceptResponse {
        let record = try learn(signed, from: source)
        if !isDurable || readFailure != nil { throw AgentError(.refused, "\(host.name): \(readFailure ?? writeFailure ?? "")") }
        if record == stored, record.ballot >= ballot { return AgentPB.AcceptResponse() }
        let refusal = "\(ballot.coordinator) holds epoch \(ballot.epoch), and has replaced epoch \(record.ballot.epoch)"
        let entry = AuditEntry(step: "record", phase: .refused, result: refusal, operation: record.operation)
        try system.audit(entry)
        return AgentPB.AcceptResponse(refusal: refusal)
    }

    /// Adopts a valid record if it is newer. It takes effect even if it cannot be stored, so that a host with a full disk still
    /// fences old coordinators and enforces revocations.
    @discardableResult
    package func learn(_ signed: AgentPB.SignedRecord, from source: RecordSource = .oneHost) throws(AgentError) -> VerifiedRecord {
        load()
        let record: VerifiedRecord
        do throws(RecordError) { record = try verifier.verify(signed) } catch { throw AgentError(.denied, "\(host.name): \(error)") }
        let previous = stored
        if let previous, record.content.order(relativeTo: previous.content) != .newer {
            if record == previous { retryStoring() }
            return record
        }
        if let previous, record.content.isRestoredElsewhere(than: previous.content),
            !isTakenOver(by: record.content, from: previous.content)
        {
            throw AgentError(.denied, "\(host.name): the record is that of a cluster which was restored onto other hosts")
        }
        if let doubt = doubt(about: record, from: source) { throw AgentError(.denied, "\(host.name) refuses the record: \(doubt)") }
        if let previous, record.ballot == previous.ballot, record.sequence == previous.sequence + 1, record.parent != previous.digest {
            throw AgentError(.denied, "\(host.name): record \(record.sequence) does not follow the one that this host has")
        }
        if let previous, !record.signed.basis.isEmpty, record.ballot.isSameEpoch(as: previous.ballot) {
            // The hosts that the basis names may no longer be a majority.
            do throws(RecordError) { try UnattendedPolicy.check(record.content, follows: previous.content) } catch {
                throw AgentError(.denied, "\(host.name): \(error)")
            }
        }
        stored = record
        if !isRecordInaccessible { readFailures.record = nil }
        store(record, after: previous)
        return record
    }

    /// Whether an operator has added this host to another chain, and has confirmed the end of its member if it has one.
    private func isTakenOver(by record: ClusterRecord, from own: ClusterRecord) -> Bool {
        let isListed = record.target.inventory.hosts.contains { $0.name == host.name && $0.address == host.address }
        let hasMember = own.membership?.member(named: host.name) != nil && system.memberData().state != .absent
        return isListed && (!hasMember || record.allows(.quarantine(host: host.name)))
    }

    private func doubt(about record: VerifiedRecord, from source: RecordSource) -> String? {
        switch source {
        case .operator: nil
        case .oneHost: verifier.doubt(about: record, held: [:])
        // An invalid record supports nothing.
        case .hosts(let reports): verifier.doubt(about: record, held: reports.compactMapValues { try? verifier.verify($0) })
        }
    }

    /// Repeats a write that failed, and restores files that were lost. The agent calls it periodically.
    package func retryStoring() {
        load()
        guard let stored, !isRecordInaccessible else { return }
        // A copy that cannot be read is written again, which repairs it or reports the error.
        let lost = [StateFile.record, .recordCopy].filter { (try? system.read($0)) != stored.signed.encoded() }
        guard writeFailure != nil || !lost.isEmpty else { return }
        // The promise is in the same directory as the record. It is written first, so that a failure is retried.
        if lost.contains(.record), let promised {
            do throws(AgentError) { try persist { () throws(AgentError) in try system.write(promised.encoded(), to: .promise) } } catch {
                return
            }
        }
        store(stored, after: nil)
    }

    private func store(_ record: VerifiedRecord, after previous: VerifiedRecord?) {
        invariant(record == stored, "only the record in effect is written")
        var failure: AgentError?
        func attempt(_ body: () throws(AgentError) -> Void) {
            do throws(AgentError) { try body() } catch { failure = failure ?? error }
        }
        let bytes = record.signed.encoded()
        attempt { () throws(AgentError) in
            if isRecordInaccessible { throw AgentError(.failed, "the stored one cannot be read") }
            try system.audit(Self.auditEntry(record, after: previous))
            try system.write(bytes, to: .record)
        }
        isDurable = failure == nil
        if !isRecordInaccessible { attempt { () throws(AgentError) in try system.write(bytes, to: .recordCopy) } }
        attempt { () throws(AgentError) in try system.writeDerivedFiles(record.content) }
        writeFailure = failure.map { "cannot store the cluster record: \($0)" }
    }

    private static func auditEntry(_ record: VerifiedRecord, after previous: VerifiedRecord?) -> AuditEntry {
        let operation = record.operation
        let number = "record \(record.sequence) \(Hexadecimal.encode(record.digest).prefix(16))"
        guard let operation, operation.state == "open" else {
            return AuditEntry(step: "unlock", phase: .done, result: "\(operation?.state ?? "done"), \(number)", operation: operation)
        }
        // A command takes the lock with two ballots, which have the same nonce (ADR 56).
        guard record.ballot.nonce != previous?.ballot.nonce || operation.id != previous?.openOperation?.id else {
            return AuditEntry(step: "record", phase: .done, result: number, operation: operation)
        }
        let waivers = (operation.options?.rotation?.waived ?? []).map { "--waive=\($0)" }
        let words = [operation.kind] + (operation.maintenance?.arguments ?? []) + operation.overrides.words + waivers
        let losses = operation.losses.isEmpty ? "" : ", confirmed: \(operation.losses.joined(separator: ", "))"
        return AuditEntry(step: "lock", phase: .done, result: "\(words.joined(separator: " "))\(losses), \(number)", operation: operation)
    }

    /// Signs an agent's proposal if it is a step towards the inventory file on this very host, or maintenance that it agrees with.
    package func endorse(_ request: AgentPB.EndorseRequest, by caller: Principal) throws(AgentError) -> AgentPB.Signature {
        try requireReadableState()
        let parent = try learn(request.parent ?? AgentPB.SignedRecord())
        do {
            let record = try ClusterRecord(payload: request.payload)
            guard parent == stored, record.parent == parent.digest, record.sequence == parent.sequence + 1, record.ballot == ballot,
                ballot.coordinator == caller.description
            else { throw AgentError(.fenced, "\(host.name): the proposal does not follow this host's record and promise") }
            try UnattendedPolicy.check(record, follows: parent.content)
            try checkProposal(record, after: parent.content)
            if let endorsed, (endorsed.ballot, endorsed.sequence) == (record.ballot, record.sequence), endorsed != record {
                throw RecordError("another record \(record.sequence) has been signed")
            }
            endorsed = record
            return try signatures.sign(ClusterRecord.message(request.payload))
        } catch let refusal as Refusal {
            throw AgentError(.denied, "\(host.name): \(refusal.what)")
        } catch {
            throw error as? AgentError ?? AgentError(.denied, "\(host.name): \(error)")
        }
    }

    private func checkProposal(_ record: ClusterRecord, after parent: ClusterRecord) throws {
        if let action = record.operation?.maintenance {
            #if PLANTED_DEFECTS
                if PlantedDefect.replaceOnOneVote.isPlanted { return }
            #endif
            if let dead = try action.check(record, after: parent), let objection = objectionToReplacing(dead, parent) {
                throw RecordError(objection)
            }
            return
        }
        guard system.inventoryFile() != nil else { throw RecordError("this host has no inventory file") }
        if let open = parent.openOperation, !open.isReconciliation { throw RecordError("operation \(open.id) is still open") }
        if record.openOperation != nil { try requireOwnFile(equals: record.target) }
        if parent.abortedFileVersion == ReconcileRules.fileVersion(record.target.inventory) {
            throw RecordError("an operator has aborted this change")
        }
        if record.inventory != parent.inventory { try requireOwnFile(equals: record.inventory) }
        try ChangePlanner.checkInventoryIsCurrent(record.target.inventory, parent)
        try ChangePlanner.checkInventoryIsCurrent(record.inventory.inventory, parent)
        for member in record.membership?.members ?? [] where parent.membership?.member(named: member.name) == nil {
            guard record.openOperation != nil,
                record.target.inventory.voters.contains(where: { $0.name == member.name && $0.peerURL == member.peerURL })
            else { throw RecordError("\(member.name) is not a voter in the inventory file") }
        }
        if parent.membership == nil, let first = record.membership {
            guard first.state == .pending, first.members.count == record.target.inventory.voters.count, isPlainName(first.token),
                system.memberData().state == .absent
            else { throw RecordError("a bootstrap needs all voters of the inventory file, on empty hosts") }
        }
        let data = system.memberData()
        let isOwn = { (record: ClusterRecord) in data.state == .present && record.owner(of: data, on: self.host.name) == .currentMember }
        let activates = parent.membership?.state == .pending && record.activeMembership != nil && parent.acceptors.contains(host.name)
        guard isOwn(record) || !isOwn(parent) && !activates else { throw RecordError("the proposal does not match this host's data") }
    }

    // MARK: Files

    private func requireReadableState() throws(AgentError) {
        load()
        if let readFailure { throw AgentError(.failed, "\(host.name): \(readFailure)") }
    }

    private func persist(_ body: () throws(AgentError) -> Void) throws(AgentError) {
        do throws(AgentError) { try body() } catch {
            // Without a record there is no write to repeat, so nothing would clear the failure.
            if stored != nil { writeFailure = "cannot store the cluster record: \(error)" }
            throw error
        }
    }

    /// Reads the files, unless that has succeeded before.
    private func load() {
        if readFailures.record != nil { readFailures.record = loadRecord() }
        guard readFailures.promise != nil else { return }
        isPromiseInaccessible = false
        do {
            promised = try system.read(.promise).map { try AgentPB.SignedBallot(decoding: $0) }
            readFailures.promise = nil
        } catch {
            readFailures.promise = "cannot read the operation lock: \(error)"
            isPromiseInaccessible = error is AgentError
        }
    }

    /// Returns why the record is unknown. One intact copy is enough.
    private func loadRecord() -> String? {
        var failure: String?
        var (intact, hasReadError) = (0, false)
        for file in [StateFile.record, .recordCopy] {
            do {
                guard let bytes = try system.read(file) else { continue }
                let record = try VerifiedRecord(stored: AgentPB.SignedRecord(decoding: bytes))
                guard record.uid == host.uid else { throw RecordError("it belongs to cluster \(record.uid)") }
                if stored.map({ record.content.order(relativeTo: $0.content) == .newer }) ?? true { stored = record }
                intact += 1
            } catch {
                failure = "cannot read the cluster record: \(error)"
                if error is AgentError { hasReadError = true }
            }
        }
        isRecordInaccessible = hasReadError && intact == 0
        guard stored != nil, !isRecordInaccessible else { return failure }
        if intact < 2 { writeFailure = "a copy of the cluster record is missing or damaged" }
        return nil
    }
}
