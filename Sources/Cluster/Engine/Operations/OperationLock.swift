// The coordinator's side of the cluster record: it obtains a majority's promises for a ballot, and then commits records under that ballot
// until another coordinator obtains a higher one. It is the proposer of Multi-Paxos (ADR 30).

import Advice
import AgentProtocol
import Primitives
import Protobuf
import Rules

actor OperationLock {
    struct Request: Sendable {
        enum Takeover: Sendable, Equatable {
            case never
            /// Only from the operation with this ID.
            case operation(String)
            case always
        }

        var takeover = Takeover.never
        /// Every acceptor must take part, and not only a majority.
        var requiresAllHosts = false
        /// The previous acceptors have no say, and their promises are outranked.
        var startsEra = false
    }

    nonisolated let ballot: AgentPB.Ballot
    private let reader: ClusterReader
    private let environment: Environment
    /// The last record that was committed; before that, the one to continue from.
    private(set) var head: VerifiedRecord?
    /// The hosts that are known to have the head.
    private var current: Set<String> = []
    /// The hosts that are known to refuse the steps of all earlier ballots.
    private(set) var fenced: Set<String> = []
    /// Set when a commit has failed. Its record may still take effect, so no other may follow it.
    private var failure: OperationError?

    private var agents: AgentPool { reader.agents }

    private init(_ ballot: AgentPB.Ballot, _ reader: ClusterReader, _ environment: Environment) {
        (self.ballot, self.reader, self.environment) = (ballot, reader, environment)
    }

    /// Takes the lock, and commits the record that `opening` derives from the newest one. Unless it takes over, that must still be the
    /// record in `view`, on which the plan was based.
    static func acquire(
        _ request: Request, _ view: ClusterView, _ reader: ClusterReader, _ environment: Environment,
        opening: @Sendable (ClusterRecord?, AgentPB.Ballot) -> ClusterRecord
    ) async throws(OperationError) -> OperationLock {
        let principal = environment.signatures.principal
        let nonce = environment.runtime.random()
        var ballot = view.highestBallot.successor(for: principal, nonce: nonce)
        if request.startsEra { ballot.era += 1 }
        let lock = OperationLock(ballot, reader, environment)
        guard principal.isOperator, request.takeover == .never, !request.startsEra, let basis = view.record else {
            try await lock.acquire(request, view, opening)
            return lock
        }
        // Agents cannot continue an epoch without a record, so it is raised only once the operation is open (ADR 56).
        let first = OperationLock(view.highestBallot.nextRound(for: principal, nonce: nonce), reader, environment)
        let id = opening(basis.content, ballot).operation?.id ?? ""
        do throws(OperationError) { try await first.acquire(request, view, opening) } catch {
            guard error.kind == .locked else { throw error }
            let latest = await reader.observe(.hosts)
            let isOutbidByAgent = Principal(commonName: latest.highestBallot.coordinator)?.isOperator == false
            // A command that has started at the same moment gives up when it finds this operation open.
            let isOpen = latest.record?.openOperation?.id == id && (isOutbidByAgent || latest.highestBallot.epoch < ballot.epoch)
            guard isOpen || isOutbidByAgent && latest.record == basis else { throw error }
        }
        var takeover = request
        takeover.takeover = .operation(id)
        try await lock.acquire(takeover, view) { head, ballot in
            guard var record = head, record.openOperation?.id == id else { return opening(head, ballot) }
            record.operation?.epoch = ballot.epoch
            return record
        }
        return lock
    }

    private func acquire(
        _ request: Request, _ view: ClusterView, _ opening: @Sendable (ClusterRecord?, AgentPB.Ballot) -> ClusterRecord
    ) async throws(OperationError) {
        // A ballot that cannot win would only fence the coordinator that holds the lock.
        try checkQuorum(opening(view.record?.content, ballot), request, view, view.unreachable) { view.agents[$0] != nil }
        let signed: AgentPB.SignedBallot
        do throws(RecordError) { signed = try ballot.signed(by: environment.signatures, uid: agents.uid) } catch {
            throw OperationError(error)
        }
        let (agents, hosts) = (agents, view.agents.keys.sorted())
        // Hosts that have missed the end of an operation would refuse. If they still do, their responses say why.
        if let newest = view.record, newest.openOperation == nil {
            _ = await hosts.filter { view.records[$0]?.openOperation != nil }.concurrentResults { host -> AgentPB.AcceptResponse in
                try await agents.call(host, RPC.Agent.accept, newest.signed, seconds: 5, policy: .patientProbe)
            }
        }
        let promise = AgentPB.PromiseRequest(ballot: signed, takesOver: request.takeover != .never)
        let results = await hosts.concurrentResults { host -> AgentPB.PromiseResponse in
            try await agents.call(host, RPC.Agent.promise, promise)
        }

        var (latest, reasons, isContended) = (ClusterView(), view.unreachable, false)
        for (host, result) in zip(hosts, results) {
            switch result {
            case .success(let response):
                latest.agents[host] = AgentPB.ObserveResponse(record: response.record)
                if response.refusal.isEmpty {
                    fenced.insert(host)
                } else {
                    (reasons[host], isContended) = (response.refusal.reported, true)
                }
            case .failure(let error): reasons[host] = error.text
            }
        }
        latest.selectRecord(reader.verifier, known: view.record)
        head = latest.record
        let isSameCluster = head?.membership?.token == view.ledger?.token && head?.inventory == view.record?.inventory
        if head != view.record, request.takeover != .always || !isSameCluster, request.takeover != .operation(head?.openOperation?.id ?? "")
        {
            throw OperationError(
                .locked, text: "another operation has changed the cluster since the plan was computed; run the command again")
        }
        let record = opening(head?.content, ballot)
        // A host that cannot read its record may have the newest one.
        var known = fenced
        for (host, report) in view.agents where view.records[host] == nil && !report.recordProblem.isEmpty && !record.hasForcedAcceptors {
            known.remove(host)
            reasons[host] = report.recordProblem
        }
        // So may one whose record this machine cannot verify. Continuing from an older record would undo what came after it.
        for host in latest.hostsAhead where !record.hasForcedAcceptors {
            known.remove(host)
            reasons[host] = latest.invalidRecords[host]
        }
        // A host without a record may have lost a committed one, so it counts only if no other host could know more.
        let isComplete = record.acceptors.allSatisfy(known.contains) || head?.activeMembership == nil || record.hasForcedAcceptors
        do throws(OperationError) {
            try checkQuorum(record, request, view, reasons) {
                known.contains($0) && (isComplete || latest.agents[$0]?.record?.payload.isEmpty == false)
            }
        } catch {
            guard isContended else { throw error }
            let refusals = reasons.sorted { $0.key < $1.key }.map { "\n  \($0.key): \($0.value)" }.joined()
            throw OperationError(.locked, text: "another operation has taken the lock; run the command again when it has ended:\(refusals)")
        }
        do throws(OperationError) { try await commit(record, after: request.startsEra ? nil : head?.content) } catch {
            // A higher ballot can still win between the promises and the first record.
            guard error.cause == .fenced else { throw error }
            throw OperationError(.locked, text: "another operation has just taken the lock; run the command again when it has ended")
        }
    }

    private func checkQuorum(
        _ record: ClusterRecord, _ request: Request, _ view: ClusterView, _ reasons: [String: String], _ takesPart: (String) -> Bool
    ) throws(OperationError) {
        let acceptors = record.acceptors
        let missing = acceptors.filter { !takesPart($0) }
        #if PLANTED_DEFECTS
            if PlantedDefect.lockNeedsAllHosts.isPlanted, !missing.isEmpty { throw OperationError(.refused, text: "a host is missing") }
        #endif
        let needed = max(acceptors.count / 2 + 1, request.requiresAllHosts ? acceptors.count { !record.evicted.contains($0) } : 0)
        guard acceptors.count - missing.count < needed else { return }
        let stopped = missing.filter { !record.evicted.contains($0) }
        let remedies =
            stopped.prefix(1).map {
                view.agents[$0] == nil ? Remedy.startAgent(host: $0, unit: agents.instance.unit) : .checkDisk(host: $0)
            }
            + (request.requiresAllHosts ? [] : [.recover])
        throw OperationError(
            .refused,
            text: "the agents of \(needed) of \(acceptors.count) voters are needed, but:\n"
                + missing.map { "  \($0): \(reasons[$0] ?? "it has no cluster record")\n" }.joined()
                + "Next: \(remedies.text(file: environment.files.inventoryPath))"
                + (record.hasForcedAcceptors ? "\nTo continue without a host, switch it off and add: --exclude HOST" : ""))
    }

    // MARK: Commits

    /// Returns when a majority of the old and of the new acceptors have stored the changed record.
    func commit(_ change: @Sendable (inout ClusterRecord) -> Void) async throws(OperationError) {
        guard var record = head?.content else { throw OperationError(text: "the lock has no record") }
        change(&record)
        try await commit(record, after: head?.content)
    }

    /// A majority of the acceptors of `previous` must agree, too.
    private func commit(_ content: ClusterRecord, after previous: ClusterRecord?) async throws(OperationError) {
        if let failure { throw failure }
        var content = content
        (content.sequence, content.parent, content.ballot) = (head.map { $0.sequence + 1 } ?? 0, head?.digest ?? [], ballot)
        content.origin = head?.origin ?? ballot.nonce
        content.operation?.changed = environment.runtime.now
        do throws(OperationError) {
            let record = try await sign(content)
            invariant(record.ballot == ballot, "a coordinator commits only under its own ballot")
            try await replicate(record, to: Self.quorums(content, after: previous))
            head = record
            reader.remember(record)
        } catch {
            failure = error
            throw error
        }
    }

    private static func quorums(_ record: ClusterRecord, after parent: ClusterRecord?) -> [[String]] {
        // A recovery goes on without the old majority. If it is aborted, the hosts that decided to start it decide that too.
        if record.hasForcedAcceptors { return [record.acceptors] }
        guard let parent, parent.membership != nil || parent.hasForcedAcceptors else { return [record.acceptors] }
        let isAborted = parent.hasForcedAcceptors && record.openOperation == nil
        return isAborted || record.membership == nil ? [parent.acceptors] : [parent.acceptors, record.acceptors]
    }

    private func sign(_ content: ClusterRecord) async throws(OperationError) -> VerifiedRecord {
        do {
            if environment.signatures.principal.isOperator { return try VerifiedRecord(signing: content, with: environment.signatures) }
            guard let parent = head else { throw RecordError("only an operator may sign the first record") }
            let (agents, request) = (agents, AgentPB.EndorseRequest(parent: parent.signed, payload: content.payload))
            let signers = parent.acceptors + content.acceptors.filter { !parent.acceptors.contains($0) }
            let results = await signers.concurrentResults { host -> AgentPB.Signature in
                try await agents.call(host, RPC.Agent.endorse, request)
            }
            var (signatures, refusals) = ([String: AgentPB.Signature](), [String]())
            for (host, result) in zip(signers, results) {
                switch result {
                case .success(let signature): signatures[host] = signature
                case .failure(let error): refusals.append(error.text)
                }
            }
            // An inventory file is applied only if every host has it. Maintenance must do without dead hosts.
            let hasMajority = [parent.acceptors, content.acceptors].allSatisfy { $0.isMajority { signatures[$0] != nil } }
            guard refusals.isEmpty || hasMajority && content.operation?.maintenance != nil else {
                throw OperationError(text: refusals.joined(separator: "; "))
            }
            return try reader.verifier.verify(parent.child(request.payload, endorsedBy: signers.compactMap { signatures[$0] }))
        } catch {
            throw OperationError(error)
        }
    }

    /// Sends the record to every host, also beyond the majority, so that one lying host cannot hide it from the next coordinator.
    private func replicate(_ record: VerifiedRecord, to quorums: [[String]]) async throws(OperationError) {
        current = []
        let end = environment.runtime.deadline(.seconds(20))
        var pending = agents.hosts
        while true {
            let errors = await send(record, to: pending)
            if quorums.allSatisfy({ $0.isMajority(current.contains) }) { return }
            if quorums.contains(where: { !$0.isMajority { errors[$0]?.cause != .fenced } }),
                let error = errors.values.first(where: { $0.cause == .fenced })
            {
                throw error
            }
            pending = pending.filter { errors[$0] != nil && quorums.joined().contains($0) }
            guard environment.runtime.monotonic < end, !pending.isEmpty else {
                let reasons = errors.sorted { $0.key < $1.key }.map(\.value.text).joined(separator: "; ")
                throw OperationError(.stopped, text: "too few hosts have accepted the cluster record: \(reasons)")
            }
            await environment.runtime.sleep(.seconds(1))
        }
    }

    private func send(_ record: VerifiedRecord, to hosts: [String]) async -> [String: OperationError] {
        let agents = agents
        let results = await hosts.concurrentResults { host -> AgentPB.AcceptResponse in
            try await agents.call(host, RPC.Agent.accept, record.signed, seconds: 5, policy: .patientProbe)
        }
        var errors: [String: OperationError] = [:]
        for (host, result) in zip(hosts, results) {
            switch result {
            case .success(let response) where response.refusal.isEmpty: current.insert(host)
            case .success(let response):
                errors[host] = OperationError(text: "agent on \(host): \(response.refusal.reported)", cause: .fenced)
            case .failure(let error): errors[host] = error
            }
            // A host that cannot store the record still obeys it.
            if errors[host] == nil || errors[host]?.cause == .stepRefused { fenced.insert(host) }
        }
        return errors
    }

    /// Sends the head to those of the hosts that have missed it.
    func update(_ hosts: [String]) async {
        let behind = hosts.filter { !current.contains($0) }
        if let head, failure == nil, !behind.isEmpty { _ = await send(head, to: behind) }
    }
}

extension ClusterRecord {
    var hasForcedAcceptors: Bool { openOperation?.acceptors.isEmpty == false }
}
