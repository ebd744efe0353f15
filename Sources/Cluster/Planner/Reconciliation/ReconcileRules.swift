// Decides whether this agent may reconcile the cluster with the inventory file on its host, or what it must wait for. The decision depends
// only on the agents' reports. Given the same reports, all agents choose the same coordinator; if the reports differ, the lock's epoch
// prevents two from acting.
//
// Nothing starts unless every host in the file is reachable and has the same file and generation. Irreversible changes and unexpected
// membership changes are left to an operator.

import Inventory
import Protobuf

package struct ReconcileRules: Sendable {
    /// What one agent reports.
    package struct AgentReport: Sendable, Equatable {
        package var digest = ""
        package var generation: Int64 = 0
        package var problem = ""
        package var isCoordinating = false
        package var ledger: Ledger?
        /// The digest of the inventory in effect there.
        package var digestInEffect = ""
        package var generationInEffect: Int64 = 0
        package var operation: AgentPB.Operation?
        /// The reason for a pause; nil when the cluster is not paused.
        package var paused: String?
        package var needsRestart = false
        /// Manual changes (drift) on the host.
        package var differences: [String] = []
        package var hadLedger = false
        /// The tokens of the clusters whose data was quarantined on the host.
        package var discardedTokens: Set<String> = []
        package var holds: Set<CARole> = []

        package init(
            digest: String = "", generation: Int64 = 0, problem: String = "", isCoordinating: Bool = false, ledger: Ledger? = nil,
            digestInEffect: String = "", generationInEffect: Int64 = 0, operation: AgentPB.Operation? = nil, paused: String? = nil,
            needsRestart: Bool = false, differences: [String] = [], hadLedger: Bool = false, discardedTokens: Set<String> = [],
            holds: Set<CARole> = []
        ) {
            self.digest = digest
            self.generation = generation
            self.problem = problem
            self.isCoordinating = isCoordinating
            self.ledger = ledger
            self.digestInEffect = digestInEffect
            self.generationInEffect = generationInEffect
            self.operation = operation
            self.paused = paused
            self.needsRestart = needsRestart
            self.differences = differences
            self.hadLedger = hadLedger
            self.discardedTokens = discardedTokens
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
        case coordinates(resuming: AgentPB.Operation?)
    }

    package let host: String
    package let path: String
    package let inventory: Inventory
    /// The agents that responded, including this one.
    package let agents: [String: AgentReport]
    /// Returns whether the given inventory text is equivalent to `inventory` and has the same generation.
    package let isSame: @Sendable (String) -> Bool

    package init(
        host: String, path: String, inventory: Inventory, agents: [String: AgentReport], isSame: @escaping @Sendable (String) -> Bool
    ) {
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
        let discardedTokens = agents.values.reduce(into: Set<String>()) { $0.formUnion($1.discardedTokens) }
        if let old = sorted().first(where: { $0.agent.ledger.map { discardedTokens.contains($0.token) } ?? false })?.name {
            return .needsOperator("\(old) has data of a cluster that no longer exists; to quarantine it: covey apply -f \(path)")
        }
        if Set(agents.values.compactMap { $0.ledger?.token }).count > 1 {
            return .needsOperator("hosts have ledgers of different clusters; run: covey status")
        }
        let differences = differences()
        guard differences.isEmpty else { return .waiting(differences.joined(separator: "; ")) }
        if let (name, reason) = sorted().compactMap({ name, agent in agent.paused.map { (name, $0) } }).first {
            return .waiting("paused on \(name): \(reason)")
        }
        let open = openOperation()
        if let open, !open.isOwnedByAgent {
            return .waiting("operation \(open.id) of \(open.owner) is still open; run covey op resume or covey op abort")
        }
        if let ended = lastEnded(), ended.kind == ReconcileOperationNames.kind, ended.isAborted, open == nil,
            isOf(ended)
        {
            return .needsOperator("\(ended.id) was aborted \(ended.outcome); raise the file's generation, or run covey apply")
        }
        let ledger = Ledger.newest(agents.values.compactMap(\.ledger))
        if let ledger, ledger.state == .active { return change(ledger, open) }
        return make(ledger, open)
    }

    // MARK: Agent reports

    private func sorted() -> [(name: String, agent: AgentReport)] { agents.sorted { $0.key < $1.key }.map { ($0.key, $0.value) } }

    /// Describes each disagreement between the hosts that prevents reconciliation.
    private func differences() -> [String] {
        var found: [String] = []
        for name in inventory.hosts.map(\.name) {
            guard let agent = agents[name] else {
                found.append("the agent on \(name) is unreachable")
                continue
            }
            if !agent.problem.isEmpty {
                found.append("invalid inventory on \(name): \(agent.problem)")
            } else if agent.digest.isEmpty {
                found.append("\(name) has no inventory file")
            } else if agent.digest != digest {
                found.append(
                    "inventory mismatch on \(name): digest \(short(agent.digest)), generation \(agent.generation); this host has "
                        + "\(short(digest)), generation \(inventory.generation)")
            } else if agent.generation != inventory.generation {
                found.append("\(name) has inventory generation \(agent.generation); this host has \(inventory.generation)")
            }
        }
        return found
    }

    private func short(_ digest: String) -> String { String(digest.prefix(12)) }

    /// The newest operation that is open on any host. An agent's operation is ignored if another host has recorded its end.
    private func openOperation() -> AgentPB.Operation? {
        let all = sorted().compactMap(\.agent.operation)
        let open = all.filter { one in
            one.state == "open"
                && !(one.isOwnedByAgent && all.contains { $0.id == one.id && $0.epoch >= one.epoch && $0.state != "open" })
        }
        return open.max { ($0.epoch, $0.id) < ($1.epoch, $1.id) }
    }

    private func lastEnded() -> AgentPB.Operation? {
        sorted().compactMap(\.agent.operation).max { ($0.epoch, $0.id) < ($1.epoch, $1.id) }
    }

    private func isOf(_ operation: AgentPB.Operation) -> Bool { isSame(operation.inventory) }

    /// The first candidate by name coordinates the change. All agents are reachable, so all choose the same one.
    private func chooseCoordinator(_ candidates: [String], _ open: AgentPB.Operation?) -> Decision {
        if let busy = sorted().first(where: { $0.agent.isCoordinating && $0.name != host })?.name { return .follows(busy) }
        guard let chosen = candidates.sorted().first else { return .waiting("no host can coordinate the change") }
        return chosen == host ? .coordinates(resuming: open) : .follows(chosen)
    }

    // MARK: Bootstrap

    private func make(_ ledger: Ledger?, _ open: AgentPB.Operation?) -> Decision {
        if ledger == nil, let old = sorted().first(where: { $0.agent.hadLedger })?.name {
            return .needsOperator(
                "cluster \(inventory.name) existed before (\(old) has a quarantined ledger), so it is not bootstrapped again "
                    + "automatically: covey apply -f \(path)"
            )
        }
        if let missing = missingPrerequisite() { return missing }
        return chooseCoordinator(inventory.voters.map(\.name), open)
    }

    /// Checks what adding members without an operator requires: their certificates must come from issuer hosts, and no new release can be
    /// sent.
    private func missingPrerequisite() -> Decision? {
        if let binary = inventory.artifact.file {
            return .needsOperator("new members need \(binary), which an operator must upload: covey apply -f \(path)")
        }
        for role in CARole.inUse(inventory) where role.settings(inventory).externalDirectory == nil {
            let named = role.settings(inventory).issuers
            if named.contains(where: { agents[$0]?.holds.contains(role) == true }) { continue }
            let what = "no host can issue certificates for \(role.rawValue)s: "
            return .needsOperator(
                what
                    + (named.isEmpty
                        ? "list hosts in spec.tls.\(role.rawValue)CA.key.issuers and run covey ca distribute, or run covey apply"
                        : "\(named.joined(separator: ", ")) should have an intermediate CA; run: covey ca distribute -f \(path)"))
        }
        return nil
    }

    // MARK: Existing cluster

    private func change(_ ledger: Ledger, _ open: AgentPB.Operation?) -> Decision {
        let inEffect = agents.values.filter { $0.digestInEffect == ledger.digest.hex }.map(\.generationInEffect).max() ?? 0
        // A member that was never started is left over from an interrupted addition, and still has to be added.
        let started = ledger.members.filter(\.wasStarted)
        func isMember(_ host: Inventory.Host) -> Bool { started.contains { $0.peerURL == host.peerURL } }
        let members = inventory.hosts.filter(isMember).map(\.name)
        let isInEffect = ledger.digest == inventory.digest
        let wanted = Set(inventory.voters.map(\.peerURL))
        let leaving = started.filter { !wanted.contains($0.peerURL) }.map(\.name)
        let joining = inventory.voters.filter { !isMember($0) }.map(\.name)
        guard isInEffect || inventory.generation > inEffect else {
            let than =
                inventory.generation == inEffect
                ? "is already in effect with different settings" : "is older than \(inEffect), which is in effect"
            return .needsOperator(
                "generation \(inventory.generation) of \(path) \(than): set a generation above \(inEffect), or fetch the newer file")
        }
        let byHand = joining.map { "\($0) is not a member" } + leaving.map { "\($0) is an extra member" }
        if open == nil && isInEffect && (!leaving.isEmpty || !joining.isEmpty) {
            return .settled(
                "in effect, but the membership has since been changed manually: \(byHand.joined(separator: ", "))")
        }
        guard leaving.isEmpty else {
            return .needsOperator(
                "the inventory removes \(leaving.joined(separator: ", ")), which cannot be undone: covey apply -f \(path)")
        }
        if !isInEffect, let binary = inventory.artifact.file {
            // Upgrades are left to the operator: they may be irreversible, which only the release file on the operator's machine shows.
            return .needsOperator(
                "the inventory specifies the release \(binary), and only an operator can change releases: covey apply -f \(path)")
        }
        if !joining.isEmpty, let missing = missingPrerequisite() { return missing }
        let isStale = members.contains { name in
            guard let agent = agents[name] else { return false }
            return agent.digestInEffect != digest || agent.ledger != ledger || agent.needsRestart
        }
        let isDown = started.count == 1 && members.contains { agents[$0]?.needsRestart == true }
        if isInEffect && open == nil && isDown && !members.contains(where: { agents[$0]?.digestInEffect != digest }) {
            return .needsOperator("the change needs a restart of the only member, which interrupts service: covey restart")
        }
        guard open != nil || isStale || !joining.isEmpty || !isInEffect else {
            // Manual changes are usually deliberate, especially a masked unit, so the agent does not revert them on its own.
            if let changed = sorted().first(where: { members.contains($0.name) && !$0.agent.differences.isEmpty }) {
                return .needsOperator(
                    "\(changed.name) was changed by hand: \(changed.agent.differences.joined(separator: "; ")). "
                        + "covey apply -f \(path) corrects it")
            }
            return .settled("in effect, generation \(inventory.generation), digest \(inventory.digest.short)")
        }
        return chooseCoordinator(members, open)
    }
}

extension ReconcileRules.AgentReport {
    package init(_ seen: AgentPB.ObserveResponse) {
        digest = seen.file?.digest ?? ""
        generation = seen.file?.generation ?? 0
        problem = seen.file?.problem ?? ""
        isCoordinating = seen.file?.isCoordinating ?? false
        ledger = Ledger(text: seen.ledger)
        digestInEffect = seen.inventoryDigest
        generationInEffect = seen.inventoryGeneration
        operation = seen.operation
        paused = seen.isPaused ? seen.pausedReason : nil
        needsRestart = seen.needsRestart
        differences = seen.differences.map(\.sentence)
        hadLedger = seen.hadLedger
        discardedTokens = Set(seen.discardedTokens)
        holds = Set(seen.intermediates.compactMap { CARole(rawValue: $0.name) })
    }
}
