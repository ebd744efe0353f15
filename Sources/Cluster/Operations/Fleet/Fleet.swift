// A cluster as an operator handles it: looks at all of it, holds it for an operation, and calls its members.

import AgentAPI
import CLI
import Certificates
import CoveyClient
import Crypto
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

package final class Fleet: Sendable {
    package let file: InventoryFile
    package let text: String
    package let identity: CallerIdentity
    package let agents: AgentClient
    package let memberHTTP: MemberHTTPClient
    package let events: ProgressLog
    package let interruption: InterruptHandler
    /// The hooks of the file that the operator named; nil for an agent. A fleet derived with another inventory keeps them, because
    /// that inventory may come from a host.
    let operatorHooks: Hooks?
    let progressState = ProgressState()
    package var inventory: Inventory { file.inventory }
    package var cluster: String { file.inventory.name }
    /// The pause after each member when members are changed one by one.
    package let soak: Duration
    /// How long a learner may take to become a voter, in nanoseconds.
    package let catchUpTimeout: Int64
    package static let defaultCatchUpTimeout = 1_800 * GoDuration.second

    /// For an operator's command.
    package convenience init(
        _ file: InventoryFile, _ directory: StateDirectory, _ loop: EventLoop, soak: Duration, budget: Int64,
        interruption: InterruptHandler
    ) throws(OperationError) {
        let text: String
        let identity: CallerIdentity
        do throws(PKIError) {
            text = String(decoding: try PKIFileSystem.read(file.path), as: UTF8.self)
            identity = try .ofOperator(directory, file.inventory)
        } catch { throw OperationError(text: "\(error)") }
        try self.init(file, text, identity, loop, soak: soak, budget: budget, interruption: interruption)
    }

    package convenience init(
        _ file: InventoryFile, _ text: String, _ identity: CallerIdentity, _ loop: EventLoop, soak: Duration,
        budget: Int64 = Fleet.defaultCatchUpTimeout, interruption: InterruptHandler = InterruptHandler()
    ) throws(OperationError) {
        let memberHTTP = MemberHTTPClient(lazilyOn: loop, identity.toMembers)
        let hooks = identity.directory == nil ? nil : file.inventory.hooks
        try self.init(file, text, identity, memberHTTP, hooks: hooks, soak: soak, budget: budget, interruption: interruption)
    }

    private init(
        _ file: InventoryFile, _ text: String, _ identity: CallerIdentity, _ memberHTTP: MemberHTTPClient, hooks: Hooks?, soak: Duration,
        budget: Int64, interruption: InterruptHandler
    ) throws(OperationError) {
        self.file = file
        self.text = text
        self.identity = identity
        operatorHooks = hooks
        self.soak = soak
        self.catchUpTimeout = budget
        self.interruption = interruption
        agents = try AgentClient(file.inventory, identity.toAgents)
        events = ProgressLog(file.inventory)
        self.memberHTTP = memberHTTP
    }

    /// The same cluster with another inventory, for an operation that was begun with that one.
    package convenience init(_ other: Fleet, _ file: InventoryFile, _ text: String, _ directory: StateDirectory) throws(OperationError) {
        let identity: CallerIdentity
        do throws(PKIError) { identity = try .ofOperator(directory, file.inventory) } catch { throw OperationError(text: "\(error)") }
        try self.init(
            file, text, identity, other.memberHTTP, hooks: other.operatorHooks, soak: other.soak, budget: other.catchUpTimeout,
            interruption: other.interruption)
    }

    /// The same cluster, hosts and operator, with another text of the inventory.
    package convenience init(_ other: Fleet, _ file: InventoryFile, _ text: String) throws(OperationError) {
        try self.init(
            file, text, other.identity, other.memberHTTP, hooks: other.operatorHooks, soak: other.soak, budget: other.catchUpTimeout,
            interruption: other.interruption)
    }

    /// Callers have checked that the authorities are here.
    package var caSet: ClusterCAs {
        guard let own = identity.caSet else { unreachable("the CA keys are not on this machine") }
        return own
    }

    /// Connects to members with this fleet's own certificate.
    package var probe: HandshakeProbe {
        let own = identity.toMembers
        return HandshakeProbe(trustedCA: own.trustedCA, certificate: own.certificate, key: own.key)
    }

    package func host(_ name: String) throws(OperationError) -> Inventory.Host {
        guard let host = inventory.hosts.first(where: { $0.name == name }) else {
            throw OperationError(code: 2, text: "\(name) is not a host in \(file.path)")
        }
        return host
    }

    /// A client for those of the named members that answer.
    package func memberClient(_ names: [String]) throws(OperationError) -> Client {
        let endpoints = inventory.hosts.filter { names.contains($0.name) }.map(\.clientURL)
        guard !endpoints.isEmpty else { throw OperationError(text: "no member is available to send the request to") }
        var configuration = ClientConfiguration(endpoints: endpoints, timeout: .seconds(10))
        configuration.tls = identity.toMembers.tls
        do throws(ClientError) { return try Client(configuration) } catch { throw OperationError(text: "\(error)") }
    }

    // MARK: Looking

    package struct Observation: Sendable {
        package var agents: [String: AgentPB.ObserveResponse]
        package var members: [String: MemberView]
        /// The tokens of the incarnations that a recovery or restore has replaced, according to an operator's verified signature.
        package var signedAsReplaced: Set<String> = []

        package init(agents: [String: AgentPB.ObserveResponse], members: [String: MemberView]) {
            self.agents = agents
            self.members = members
        }

        package var ledger: Ledger? { Ledger.newest(agents.values.compactMap { Ledger(text: $0.ledger) }.filter { !isDiscarded($0) }) }

        /// Of a cluster that was made. Who reaches no agent does not know whether there is one.
        package func activeLedger() throws(OperationError) -> Ledger {
            guard !agents.isEmpty else {
                throw OperationError(
                    code: 3,
                    text: "no agent is reachable, so the cluster's state is unknown. Check this machine's network, or run: covey doctor")
            }
            guard let ledger, ledger.state == .active else {
                throw OperationError(code: 3, text: "the cluster does not exist yet; create it: covey apply")
            }
            return ledger
        }

        /// A host that was away when its cluster was given up or ended still has the ledger, but another host has set it aside. A
        /// cluster that serves is neither, whatever an agent says. Without a signature this is one host's claim, which does not
        /// suffice to stop a server or to quarantine data (see `ChangePlan.dataWarnings`).
        package func isDiscarded(_ ledger: Ledger) -> Bool {
            if signedAsReplaced.contains(ledger.token) { return true }
            let isClaimed =
                predecessors.contains { $0.token == ledger.token } || agents.values.contains { $0.discardedTokens.contains(ledger.token) }
            return isClaimed && !serves(ledger.token)
        }

        var predecessors: [Ledger.PreviousIncarnation] { agents.values.flatMap { Ledger(text: $0.ledger)?.replaced ?? [] } }

        private func serves(_ token: String) -> Bool {
            agents.contains { host, agent in
                members[host]?.isHealthy == true && Ledger(text: agent.ledger)?.token == token
            }
        }
    }

    package func observe() async -> Observation {
        async let agents = agents.observe(inventory.hosts.map(\.name), cluster, against: text)
        async let members = members(inventory.hosts)
        var view = Observation(agents: await agents, members: await members)
        let notices = view.predecessors
        // Without the CA no notice counts as signed, so the operator is asked to confirm.
        if !notices.isEmpty, let ca = try? Certificate.load(identity.toAgents.trustedCA) {
            let signed = notices.filter { ClusterIncarnationRecord.verifiedSigner($0, cluster: cluster, ca: ca) != nil }
            view.signedAsReplaced = Set(signed.map(\.token))
        }
        return view
    }

    package func members(_ hosts: [Inventory.Host]) async -> [String: MemberView] {
        var views = await [String: MemberView].observe(hosts.filter { !agents.skippedHosts.has($0.name) }, memberHTTP)
        for host in hosts where agents.skippedHosts.has(host.name) {
            views[host.name] = MemberView(health: .unreachable("declared dead by the operator"), facts: nil)
        }
        return views
    }

    package func observedState(_ view: Observation) -> [String: ChangePlan.ObservedState] {
        var all: [String: ChangePlan.ObservedState] = [:]
        for host in inventory.hosts {
            var seen = ChangePlan.ObservedState(hasAgent: false)
            if let agent = view.agents[host.name] {
                seen.hasAgent = true
                seen.enrolledAs = agent.host
                seen.ledger = Ledger(text: agent.ledger)
                seen.isDiscarded = seen.ledger.map(view.isDiscarded) ?? false
                seen.isSignedAsReplaced = seen.ledger.map { view.signedAsReplaced.contains($0.token) } ?? false
                seen.hasData = agent.hasData
                seen.isRunning = (agent.unit?.mainProcess ?? 0) > 0
                seen.engine = agent.engine
                seen.inventoryDigest = agent.inventoryDigest
                seen.inventoryGeneration = agent.inventoryGeneration
                seen.needsRestart = agent.needsRestart
                seen.differences = agent.differences
                let digests = Dictionary(agent.releases.map { ($0.name, $0.sha256) }, uniquingKeysWith: { first, _ in first })
                seen.runs = digests[agent.runningRelease] ?? ""
                seen.startsWith = digests[agent.activeRelease] ?? ""
                seen.isFenced = agent.unit?.isMasked == true && agent.unit?.active != "active"
            }
            if let member = view.members[host.name] {
                seen.isHealthy = member.isHealthy
                seen.isRunning = seen.isRunning || member.facts != nil
                seen.isLeader = member.facts?.isLeader == true
                seen.lag = view.members.lag(of: host.name) ?? 0
            }
            for one in view.agents[host.name]?.problems ?? []
            where HealthProblem(rawValue: one.name)?.blocksNothingToDo(isHealthy: seen.isHealthy) == true {
                seen.findings.append(one.remedy.isEmpty ? one.evidence : "\(one.evidence): \(one.remedy)")
            }
            all[host.name] = seen
        }
        return all
    }

    // MARK: Holding

    package struct LockToken: Sendable {
        package var operation: AgentPB.Operation
        /// The hosts that granted the claim.
        package var hosts: [String]

        package init(operation: AgentPB.Operation, hosts: [String]) {
            self.operation = operation
            self.hosts = hosts
        }

        package func header(_ cluster: String, _ step: String) -> AgentPB.StepHeader {
            AgentPB.StepHeader(cluster: cluster, operation: operation.id, epoch: operation.epoch, step: step)
        }
    }

    /// Claims the cluster on all agents that answer. A majority of the expected ones must grant it, and all of them when a cluster
    /// is created. `absent`: hosts that somebody has declared off, for which nobody waits.
    package func acquireLock(
        _ kind: String, _ arguments: [String], resuming: AgentPB.Operation? = nil, requiresAllAgents: Bool = false,
        without absent: Set<String> = [], plan: String = ""
    ) async throws(OperationError) -> LockToken {
        let names = inventory.hosts.map(\.name)
        let view = await agents.observe(names, cluster)
        let reachable = names.filter { view[$0] != nil }
        let discardedTokens = Set(view.values.flatMap(\.discardedTokens))
        let counted = view.values.compactMap { Ledger(text: $0.ledger) }.filter { !discardedTokens.contains($0.token) }
            .map { $0.members.map(\.name) }.max { $0.count < $1.count }
        let voters = (counted ?? inventory.voters.map(\.name)).filter { reachable.contains($0) || !absent.contains($0) }
        let responding = voters.filter { reachable.contains($0) }
        let needed = requiresAllAgents ? voters.count : voters.count / 2 + 1
        guard responding.count >= needed else {
            throw OperationError(
                code: 3,
                text:
                    "the agents on \(voters.filter { !reachable.contains($0) }.joined(separator: ", ")) are unreachable; "
                    + "\(needed) of \(voters.count) are needed")
        }
        var operation = AgentPB.Operation(
            id: resuming?.id ?? "\(kind)-\(Hexadecimal.encode(SecureRandom.bytes(3)))", kind: kind,
            arguments: arguments,
            owner: identity.owner, state: "open", began: resuming?.began ?? Int64(Clock.wall() / 1_000_000_000))
        operation.epoch = (view.values.map(\.epoch).max() ?? 0) + 1
        operation.inventory = text
        operation.plan = plan
        await releaseStaleLocks(view)
        var granted: [String] = []
        for name in reachable {
            let response: AgentPB.AcquireLockResponse = try await agents.call(
                name, RPC.Agent.acquireLock,
                AgentPB.AcquireLockRequest(cluster: cluster, operation: operation, takeOver: resuming != nil), isSafe: false)
            guard response.isGranted else {
                // The claims granted so far are released, because nothing was done yet.
                await releaseLock(LockToken(operation: operation, hosts: granted), "aborted", "lock refused by \(name)")
                let next = response.heldBy.map { "\n\($0.advice(now: Int64(Clock.wall() / 1_000_000_000)))" }
                throw OperationError(code: 5, text: response.refusal + (next ?? "\nTo allow operations again: covey resume"))
            }
            granted.append(name)
        }
        return LockToken(operation: operation, hosts: granted)
    }

    /// A host that was away when an operation ended still believes that it is open. The other hosts know better.
    private func releaseStaleLocks(_ view: [String: AgentPB.ObserveResponse]) async {
        for (name, seen) in view {
            guard let open = seen.operation, open.state == "open",
                let ended = view.values.compactMap(\.operation).first(where: {
                    $0.id == open.id && $0.epoch >= open.epoch && $0.state != "open"
                })
            else { continue }
            await releaseLock(LockToken(operation: open, hosts: [name]), ended.state, "ended while \(name) was unreachable")
        }
    }

    package func releaseLock(_ lock: LockToken, _ state: String, _ outcome: String, isAborted: Bool = false) async {
        for name in lock.hosts {
            // If an agent is away, its record stays open. The next claim notices that and says so.
            let _: AgentPB.StepResponse? = try? await agents.call(
                name, RPC.Agent.releaseLock,
                AgentPB.ReleaseLockRequest(
                    header: lock.header(cluster, "unlock"), state: state, outcome: outcome, isAborted: isAborted),
                seconds: 5)
        }
    }

    // MARK: Single steps

    package func writeLedger(_ lock: LockToken, _ ledger: Ledger, to hosts: [String]) async throws(OperationError) {
        let text = ledger.json.text()
        try await agents.runOnAll(hosts) { [self] host throws(OperationError) in
            let _: AgentPB.StepResponse = try await agents.call(
                host, RPC.Agent.writeLedger,
                AgentPB.WriteLedgerRequest(header: lock.header(cluster, "ledger"), ledger: text))
        }
    }

    /// Each host creates its own keys. The certificates are issued here, or by the holders if this machine has no authorities.
    package func issueCertificates(_ lock: LockToken, _ hosts: [String], isForced: Bool = false) async throws(OperationError) {
        let kinds = CertificateKind.inUse(inventory).map(\.rawValue)
        if kinds.isEmpty { return }
        guard let caSet = identity.caSet else {
            return try await agents.runOnAll(hosts) { [self] name throws(OperationError) in
                let request = AgentPB.ObtainCertificatesRequest(header: lock.header(cluster, "certificates"), isForced: isForced)
                let _: AgentPB.StepResponse = try await agents.call(
                    name, RPC.Agent.obtainCertificates, request, seconds: 60)
            }
        }
        try await revocations.checkMembersTrustCAs(caSet)
        try await agents.runOnAll(hosts) { [self] name throws(OperationError) in
            let host = try host(name)
            let response: AgentPB.RequestCertificatesResponse = try await agents.call(
                name, RPC.Agent.requestCertificates,
                AgentPB.RequestCertificatesRequest(header: lock.header(cluster, "keys"), names: kinds))
            var files: [AgentPB.CertificateFile] = []
            do throws(PKIError) {
                for request in response.requests {
                    let leaf = try caSet.issue(request.name, host, request.pem)
                    files.append(AgentPB.CertificateFile(name: request.name, pem: leaf.pem + caSet.crossCertificate(for: request.name)))
                }
            } catch { throw OperationError(text: "certificates of \(name): \(error)") }
            let install = AgentPB.InstallCertificatesRequest(
                header: lock.header(cluster, "certificates"), certificates: files,
                caBundles: CARole.inUse(inventory).map {
                    AgentPB.CertificateFile(name: "\($0.rawValue)-ca", pem: caSet.bundle(IntermediateCAKind($0)))
                })
            // This call must not be repeated, because the first one has already moved the keys.
            let _: AgentPB.StepResponse = try await agents.call(
                name, RPC.Agent.installCertificates, install, isSafe: false)
        }
    }

    package func render(_ lock: LockToken, _ hosts: [String]) async throws(OperationError) {
        let text = text
        try await agents.runOnAll(hosts) { [self] host throws(OperationError) in
            let _: AgentPB.StepResponse = try await agents.call(
                host, RPC.Agent.render,
                AgentPB.RenderRequest(header: lock.header(cluster, "render"), inventory: text, host: host))
        }
    }

    /// `seconds`: more for verbs that have systemd read its units anew each, which takes it seconds on a busy host.
    package func control(
        _ lock: LockToken, _ hosts: [String], _ actions: [AgentPB.ControlRequest.Action], reason: String = "", seconds: Int = 15
    ) async throws(OperationError) {
        try await agents.runOnAll(hosts) { [self] host throws(OperationError) in
            let _: AgentPB.StepResponse = try await agents.call(
                host, RPC.Agent.control,
                AgentPB.ControlRequest(header: lock.header(cluster, "control"), actions: actions, reason: reason), seconds: seconds)
        }
    }

    package func waitUntilDown(_ host: String, seconds: Int = 95) async throws(OperationError) {
        try await wait(seconds: seconds, "\(host) has not stopped") { [self] in
            let state = await agents.observe([host], cluster, retriesWhenBusy: false)[host]?.unit?.active ?? ""
            return state == "inactive" || state == "failed"
        }
    }

    /// Moves the data of a stopped member aside.
    package func quarantineData(_ lock: LockToken, _ host: String, _ label: String) async throws(OperationError) -> String {
        let response: AgentPB.StepResponse = try await agents.call(
            host, RPC.Agent.quarantine,
            AgentPB.QuarantineRequest(header: lock.header(cluster, "quarantine"), label: label), isSafe: false)
        return response.evidence
    }

    /// Gives the ledger and the files to every host that answers. The others get them with the next change.
    package func publish(_ ledger: Ledger, _ lock: LockToken) async throws(OperationError) {
        let observed = await agents.observe(inventory.hosts.map(\.name), cluster)
        let reachable = observed.keys.sorted()
        // A host with a ledger of another incarnation was decommissioned, so it is left alone.
        let hosts = reachable.filter { lock.hosts.contains($0) }
        // A host stops its server when a ledger omits it. A removal stops the server first, so one that serves was not removed.
        let omitted = inventory.hosts.filter { host in
            hosts.contains(host.name) && (observed[host.name]?.unit?.mainProcess ?? 0) > 0
                && !ledger.members.contains { $0.name == host.name }
        }
        let serving = await members(omitted).filter(\.value.isHealthy).keys.sorted()
        guard serving.isEmpty else {
            throw OperationError(
                code: 3,
                text: "the newest ledger omits healthy members (\(serving.joined(separator: ", "))) and would stop them, so it was "
                    + "not distributed. Find the host with the wrong ledger: covey status")
        }
        try await writeLedger(lock, ledger, to: hosts)
        try await render(lock, hosts)
    }

    /// A pause that the user can interrupt.
    package func sleep(_ duration: Duration, before next: String = "the next restart") async throws(OperationError) {
        let end = Clock.monotonic() + UInt64(duration / .nanoseconds(1))
        while Clock.monotonic() < end {
            try checkInterruption(before: next)
            try? await Task.sleep(for: min(.milliseconds(200), .nanoseconds(end &- Clock.monotonic())))  // tasks are not cancelled
        }
    }
}
