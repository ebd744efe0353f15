// Decides whether this agent may change the cluster to match the inventory file on its host, or what it has to wait for. The
// decision depends only on what all agents said. With the same answers every agent decides the same, so that at most one of them
// acts; where their answers differ, epochs keep two from acting.
//
// Nothing begins unless every host named in the file answers and has the same file with the same generation. Changes that cannot be
// undone, and unexpected changes of the membership, are left to an operator.

import Inventory
import Protobuf

package struct ConvergenceRules: Sendable {
    /// What one agent reports.
    package struct Agent: Sendable, Equatable {
        package var digest = ""
        package var generation: Int64 = 0
        package var problem = ""
        package var isConducting = false
        package var ledger: Ledger?
        /// The digest of the inventory in effect there.
        package var digestInEffect = ""
        package var generationInEffect: Int64 = 0
        package var operation: AgentPB.Operation?
        /// The reason for a pause; nil when the cluster is not paused.
        package var paused: String?
        package var needsRestart = false
        /// What somebody changed on the host by hand.
        package var differences: [String] = []
        package var hadLedger = false
        /// The tokens of the clusters whose data was set aside on the host.
        package var voided: Set<String> = []
        package var holds: Set<AuthorityRole> = []

        package init(
            digest: String = "", generation: Int64 = 0, problem: String = "", isConducting: Bool = false, ledger: Ledger? = nil,
            digestInEffect: String = "", generationInEffect: Int64 = 0, operation: AgentPB.Operation? = nil, paused: String? = nil,
            needsRestart: Bool = false, differences: [String] = [], hadLedger: Bool = false, voided: Set<String> = [],
            holds: Set<AuthorityRole> = []
        ) {
            self.digest = digest
            self.generation = generation
            self.problem = problem
            self.isConducting = isConducting
            self.ledger = ledger
            self.digestInEffect = digestInEffect
            self.generationInEffect = generationInEffect
            self.operation = operation
            self.paused = paused
            self.needsRestart = needsRestart
            self.differences = differences
            self.hadLedger = hadLedger
            self.voided = voided
            self.holds = holds
        }
    }

    package enum Decision: Sendable, Equatable {
        /// The cluster matches the file.
        case settled(String)
        /// The agent waits until something else changes.
        case waiting(String)
        /// The agent waits until a person acts.
        case needsOperator(String)
        case follows(String)
        case conducts(resuming: AgentPB.Operation?)
    }

    package let host: String
    package let path: String
    package let inventory: Inventory
    /// The agents that answered, including this one.
    package let agents: [String: Agent]
    /// Tells whether a text is an equivalent inventory of the same generation.
    package let isSame: @Sendable (String) -> Bool

    package init(host: String, path: String, inventory: Inventory, agents: [String: Agent], isSame: @escaping @Sendable (String) -> Bool) {
        self.host = host
        self.path = path
        self.inventory = inventory
        self.agents = agents
        self.isSame = isSame
    }

    private var digest: String { inventory.digest.hex }

    package func decide() -> Decision {
        guard inventory.hosts.contains(where: { $0.name == host }) else {
            return .waiting("\(path) does not name this host, \(host)")
        }
        let voided = agents.values.reduce(into: Set<String>()) { $0.formUnion($1.voided) }
        if let old = sorted().first(where: { $0.agent.ledger.map { voided.contains($0.token) } ?? false })?.name {
            return .needsOperator("\(old) has data of a cluster that has ended since; covey apply -f \(path) sets it aside")
        }
        if Set(agents.values.compactMap { $0.ledger?.token }).count > 1 {
            return .needsOperator("hosts have ledgers of different clusters; look: covey status")
        }
        let differences = differences()
        guard differences.isEmpty else { return .waiting(differences.joined(separator: "; ")) }
        if let (name, reason) = sorted().compactMap({ name, agent in agent.paused.map { (name, $0) } }).first {
            return .waiting("paused on \(name): \(reason)")
        }
        let open = openOperation()
        if let open, !open.isAgents {
            return .waiting("operation \(open.id) of \(open.owner) has not ended; covey op resume or op abort")
        }
        if let ended = lastEnded(), ended.kind == Converging.kind, ended.isGivenUp, open == nil,
            isOf(ended)
        {
            return .needsOperator("\(ended.id) was given up \(ended.outcome); give the file a higher generation, or covey apply")
        }
        let ledger = Ledger.newest(agents.values.compactMap(\.ledger))
        if let ledger, ledger.state == .active { return change(ledger, open) }
        return make(ledger, open)
    }

    // MARK: Who says what

    private func sorted() -> [(name: String, agent: Agent)] { agents.sorted { $0.key < $1.key }.map { ($0.key, $0.value) } }

    /// Why the hosts do not all agree yet.
    private func differences() -> [String] {
        var found: [String] = []
        for name in inventory.hosts.map(\.name) {
            guard let agent = agents[name] else {
                found.append("the agent of \(name) does not answer")
                continue
            }
            if !agent.problem.isEmpty {
                found.append("the file on \(name) cannot be used: \(agent.problem)")
            } else if agent.digest.isEmpty {
                found.append("\(name) has no such file")
            } else if agent.digest != digest {
                found.append(
                    "\(name) has another file: digest \(short(agent.digest)), generation \(agent.generation), here "
                        + "\(short(digest)), generation \(inventory.generation)")
            } else if agent.generation != inventory.generation {
                found.append("\(name) has generation \(agent.generation) of the file, here it is \(inventory.generation)")
            }
        }
        return found
    }

    private func short(_ digest: String) -> String { String(digest.prefix(12)) }

    /// An operation that any host still holds open. If it has ended elsewhere, that host missed its end.
    private func openOperation() -> AgentPB.Operation? {
        let all = sorted().compactMap(\.agent.operation)
        let open = all.filter { one in
            one.state == "open"
                && !(one.isAgents && all.contains { $0.id == one.id && $0.epoch >= one.epoch && $0.state != "open" })
        }
        return open.max { ($0.epoch, $0.id) < ($1.epoch, $1.id) }
    }

    private func lastEnded() -> AgentPB.Operation? {
        sorted().compactMap(\.agent.operation).max { ($0.epoch, $0.id) < ($1.epoch, $1.id) }
    }

    private func isOf(_ operation: AgentPB.Operation) -> Bool { isSame(operation.inventory) }

    /// The first candidate by name conducts the change. All agents answer, so all choose the same one.
    private func conduct(_ candidates: [String], _ open: AgentPB.Operation?) -> Decision {
        if let busy = sorted().first(where: { $0.agent.isConducting && $0.name != host })?.name { return .follows(busy) }
        guard let chosen = candidates.sorted().first else { return .waiting("no host can conduct") }
        return chosen == host ? .conducts(resuming: open) : .follows(chosen)
    }

    // MARK: A cluster that is not there yet

    private func make(_ ledger: Ledger?, _ open: AgentPB.Operation?) -> Decision {
        if ledger == nil, let old = sorted().first(where: { $0.agent.hadLedger })?.name {
            return .needsOperator(
                "a cluster \(inventory.name) was here before (a ledger on \(old) was set aside), and no second one is created "
                    + "automatically: covey apply -f \(path)")
        }
        if let missing = whatNewMembersLack() { return missing }
        return conduct(inventory.voters.map(\.name), open)
    }

    /// Only holders can issue the certificates of new members here, because no operator takes part. For the same reason nobody
    /// could supply a new program.
    private func whatNewMembersLack() -> Decision? {
        if let program = inventory.artifact.file {
            return .needsOperator("new members should run \(program), which only an operator can deliver: covey apply -f \(path)")
        }
        for role in AuthorityRole.inUse(inventory) where role.settings(inventory).leaves == nil {
            let named = role.settings(inventory).holders
            if named.contains(where: { agents[$0]?.holds.contains(role) == true }) { continue }
            let what = "no holder can issue certificates for \(role.rawValue)s: "
            return .needsOperator(
                what
                    + (named.isEmpty
                        ? "name holders in spec.tls.\(role.rawValue)CA.key.holders, then covey ca distribute; or covey apply"
                        : "\(named.joined(separator: ", ")) should hold the authority; covey ca distribute -f \(path)"))
        }
        return nil
    }

    // MARK: A cluster that is there

    private func change(_ ledger: Ledger, _ open: AgentPB.Operation?) -> Decision {
        let inEffect = agents.values.filter { $0.digestInEffect == ledger.digest.hex }.map(\.generationInEffect).max() ?? 0
        // A member that was never started is the remains of an interrupted addition, and is still to come.
        let started = ledger.members.filter(\.wasStarted)
        func isMember(_ host: Inventory.Host) -> Bool { started.contains { $0.peerURL == host.peerURL } }
        let members = inventory.hosts.filter(isMember).map(\.name)
        let isInEffect = ledger.digest == inventory.digest
        let wanted = Set(inventory.voters.map(\.peerURL))
        let leaving = started.filter { !wanted.contains($0.peerURL) }.map(\.name)
        let coming = inventory.voters.filter { !isMember($0) }.map(\.name)
        guard isInEffect || inventory.generation > inEffect else {
            let than =
                inventory.generation == inEffect ? "is in effect with other settings" : "is older than \(inEffect), which is in effect"
            return .needsOperator(
                "generation \(inventory.generation) of \(path) \(than): write a generation above \(inEffect), or fetch the newer file")
        }
        let byHand = coming.map { "without \($0)" } + leaving.map { "with \($0)" }
        if open == nil && isInEffect && (!leaving.isEmpty || !coming.isEmpty) {
            return .settled(
                "in effect; members were changed by hand since: \(byHand.joined(separator: ", "))")
        }
        guard leaving.isEmpty else {
            return .needsOperator(
                "it removes \(leaving.joined(separator: ", ")), which cannot be undone: covey apply -f \(path)")
        }
        if !isInEffect, let program = inventory.artifact.file {
            // There may be no way back from another program. Only the program's own file tells whether it is a different one, and
            // the operator has that file.
            return .needsOperator("it names the program \(program), and only an operator can change programs: covey apply -f \(path)")
        }
        if !coming.isEmpty, let missing = whatNewMembersLack() { return missing }
        let isStale = members.contains { name in
            guard let agent = agents[name] else { return false }
            return agent.digestInEffect != digest || agent.ledger != ledger || agent.needsRestart
        }
        let isDown = started.count == 1 && members.contains { agents[$0]?.needsRestart == true }
        if isInEffect && open == nil && isDown && !members.contains(where: { agents[$0]?.digestInEffect != digest }) {
            return .needsOperator("takes effect after a restart of the only member, during which nobody is served: covey restart")
        }
        guard open != nil || isStale || !coming.isEmpty || !isInEffect else {
            // Somebody did this on purpose, above all when a unit is masked, so the agent does not undo it without asking.
            if let changed = sorted().first(where: { members.contains($0.name) && !$0.agent.differences.isEmpty }) {
                return .needsOperator(
                    "\(changed.name) was changed by hand: \(changed.agent.differences.joined(separator: "; ")). "
                        + "covey apply -f \(path) corrects it")
            }
            return .settled("in effect, generation \(inventory.generation), digest \(inventory.digest.short)")
        }
        return conduct(members, open)
    }
}

extension ConvergenceRules.Agent {
    package init(_ seen: AgentPB.ObserveResponse) {
        digest = seen.file?.digest ?? ""
        generation = seen.file?.generation ?? 0
        problem = seen.file?.problem ?? ""
        isConducting = seen.file?.isConducting ?? false
        ledger = Ledger(text: seen.ledger)
        digestInEffect = seen.inventoryDigest
        generationInEffect = seen.inventoryGeneration
        operation = seen.operation
        paused = seen.isPaused ? seen.pausedReason : nil
        needsRestart = seen.needsRestart
        differences = seen.differences.map(\.sentence)
        hadLedger = seen.hadLedger
        voided = Set(seen.voided)
        holds = Set(seen.authorities.compactMap { AuthorityRole(rawValue: $0.name) })
    }
}
