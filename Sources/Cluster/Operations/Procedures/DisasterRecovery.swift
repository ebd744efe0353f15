// Rebuilds a cluster from one copy of its data: a surviving member's, or a backup. One host creates the first member of a new
// incarnation, with ids, a token and revisions that have never been used. The other hosts join empty, as learners first. Clients
// have to wait until all of this is done.
//
//     fence     no server of the old incarnation runs, and none can be started
//     data      made beside the old; until here everything can be taken back: covey op abort
//     place     the old is set aside everywhere, the new takes its place, and the hosts get the new ledger
//     start     one voter, closed to clients; it is proven to be who was meant
//     members   whoever answers comes back
//     open
//     kubernetes   where API servers were stopped first: they answer
//
// Each step looks first, so that the same procedure continues where an earlier one ended.

import AgentAPI
import Crypto
import Formats
import Inventory
import JSON
import Linux
import Planner
import Primitives
import Protobuf
import Recovery
import StateMachine

/// After the loss of a majority: continue with the best data that is left.
package struct QuorumLossRecovery: Procedure {
    package static let kind = "recover"
    private let recovery: DisasterRecovery

    package init(_ newCluster: ClusterRebuildSpec) { recovery = DisasterRecovery(newCluster) }
    package init(recorded arguments: [String]) { recovery = DisasterRecovery(recorded: arguments) }

    package var arguments: [String] { recovery.arguments }
    package var requiresAllAgents: Bool { true }
    package var absent: Set<String> { recovery.absent }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        try await recovery.steps(fleet, lock)
    }

    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        try await recovery.rollBack(fleet, lock)
    }
}

/// Continue from a backup.
package struct ClusterRestore: Procedure {
    package static let kind = "restore"
    private let recovery: DisasterRecovery

    package init(_ newCluster: ClusterRebuildSpec) { recovery = DisasterRecovery(newCluster) }
    package init(recorded arguments: [String]) { recovery = DisasterRecovery(recorded: arguments) }

    package var arguments: [String] { recovery.arguments }
    package var requiresAllAgents: Bool { true }
    package var absent: Set<String> { recovery.absent }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        try await recovery.steps(fleet, lock)
    }

    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        try await recovery.rollBack(fleet, lock)
    }
}

extension ClusterRebuildSpec {
    /// The first member of the next incarnation, with the ids that its server will compute. `bump` is added to the revision.
    package init(
        _ host: Inventory.Host, _ cluster: String, ended: String, backup: Backup? = nil, bump: Int64, lost: [String]
    ) {
        let token = "\(cluster)-\(Hexadecimal.encode(SecureRandom.bytes(8)))"
        let founders = InitialMembers(token: token, members: [(host.name, [host.peerURL])])
        self.init(
            host: host.name, peerURL: host.peerURL, token: token, member: founders.members[0].id, cluster: founders.cluster, ended: ended,
            backup: backup, bump: bump, lost: lost)
    }
}

private struct DisasterRecovery: Sendable {
    /// Nil when the recorded text is not an order.
    private let newCluster: ClusterRebuildSpec?

    init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }

    private static let argumentPrefix = "--new-cluster="

    init(recorded arguments: [String]) {
        let text = arguments.first { $0.hasPrefix(Self.argumentPrefix) }?.dropFirst(Self.argumentPrefix.count) ?? ""
        // Text that is not JSON is not an order.
        newCluster = (try? JSONValue(parsing: String(text))).flatMap { ClusterRebuildSpec($0) }
    }

    var arguments: [String] { newCluster.map { [Self.argumentPrefix + $0.json.text()] } ?? [] }
    var absent: Set<String> { Set(newCluster?.lost ?? []) }

    private func spec() throws(OperationError) -> ClusterRebuildSpec {
        guard let newCluster else {
            throw OperationError(code: 3, text: "the operation's record is incomplete; abort it: covey op abort")
        }
        return newCluster
    }

    func steps(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) -> [ProcedureStep] {
        let spec = try spec()
        // Nobody waits for hosts that are declared off. They are looked for once, before the point of no return.
        fleet.agents.skippedHosts.add(absent.filter { !lock.hosts.contains($0) })
        let view = await fleet.observe()
        let host = spec.host
        // Once a host has the new ledger, the new incarnation exists, and its members must not be stopped.
        let hasNewLedger = Self.ledger(spec, view) != nil
        let old = hasNewLedger ? nil : view.ledger
        let olds = lock.hosts.filter { name in
            name == host || view.agents[name]?.hasData == true || old?.members.contains { $0.name == name } == true
        }
        let shown = olds.joined(separator: ", ")
        let source = spec.backup == nil ? "the data of \(host)" : "the backup"
        // Only hosts that never had a member: on others, the old one may have to be started again as it was.
        let bare = fleet.inventory.voters.map(\.name).filter { name in
            guard lock.hosts.contains(name), !hasNewLedger, let agent = view.agents[name] else { return false }
            return !agent.hasData && agent.certificates.isEmpty && agent.activeRelease.isEmpty
                && old?.members.contains { $0.name == name } != true
        }
        let ready = PreparedHosts()
        let apiServers = spec.apiServers.filter(lock.hosts.contains)
        let kubernetes = apiServers.joined(separator: ", ")
        let stop = ProcedureStep.step("api servers", "stopped on \(kubernetes)") { fleet, lock throws(OperationError) in
            if !hasNewLedger { try await fleet.apiServers.stop(apiServers, lock) }
        }
        let start = ProcedureStep.step("kubernetes", "the API servers on \(kubernetes) are ready") { fleet, lock throws(OperationError) in
            try await fleet.apiServers.start(apiServers, lock)
        }
        return (apiServers.isEmpty ? [] : [stop]) + [
            .step("fence", "old servers stopped and masked on \(shown)") { fleet, lock throws(OperationError) in
                if hasNewLedger { return }
                try await fleet.control(lock, olds, [.stop, .disable, .mask])
                for name in olds { try await fleet.waitUntilDown(name) }
            },
            .step("data", "\(host) created member \(spec.member) of cluster \(spec.cluster) from \(source)") {
                fleet, lock throws(OperationError) in
                if hasNewLedger { return }
                async let others: Void = ready.prepare(bare, fleet, lock)
                let made = await Self.stageData(spec, fleet, lock)
                await others
                try made.get()
                // This is the last moment before the point of no return.
                try await Self.checkLostHostsStayOffline(spec, fleet, lock)
            },
            .step("place", "old data quarantined on \(shown), new data activated on \(host)") { fleet, lock throws(OperationError) in
                if !hasNewLedger { try await Self.replaceData(olds, spec, fleet, lock) }
                try await Self.distributeLedger(spec, old, fleet, lock)
            },
            .step("start", "\(host) is running, still closed to clients") { fleet, lock throws(OperationError) in
                try await Self.start(spec, fleet, lock)
            },
            .step("members", "reachable members have rejoined") { fleet, lock throws(OperationError) in
                await Self.addOthers(spec, ready.names, fleet, lock)
            },
            .step("open", "open to clients") { fleet, lock throws(OperationError) in
                var ledger = try Self.requireLedger(spec, await fleet.observe())
                ledger.isClosed = false
                ledger.generation += 1
                try await fleet.publish(ledger, lock)
                await Self.logOutcome(ledger, fleet)
            },
        ] + (apiServers.isEmpty ? [] : [start])
    }

    private static func stageData(_ spec: ClusterRebuildSpec, _ fleet: Fleet, _ lock: Fleet.LockToken) async -> Result<Void, OperationError>
    {
        do throws(OperationError) {
            try await fleet.recoveryProbe.uploadBackup(spec, lock)
            try await fleet.execute(StageRecoveryDataCommand(spec), lock, on: spec.host, seconds: timeout)
            return .success(())
        } catch { return .failure(error) }
    }

    /// In seconds. A host with a lot of data needs time.
    private static let timeout = 6 * 3600

    /// The ledger of the new incarnation, once a host has it.
    private static func ledger(_ spec: ClusterRebuildSpec, _ view: Fleet.Observation) -> Ledger? {
        Ledger.newest(view.agents.values.compactMap { Ledger(text: $0.ledger) }.filter { $0.token == spec.token })
    }

    private static func requireLedger(_ spec: ClusterRebuildSpec, _ view: Fleet.Observation) throws(OperationError) -> Ledger {
        guard let ledger = ledger(spec, view) else { throw OperationError(code: 4, text: "no reachable host has the new ledger") }
        return ledger
    }

    /// A host that was thought lost may have data that nobody else has.
    private static func checkLostHostsStayOffline(_ spec: ClusterRebuildSpec, _ fleet: Fleet, _ lock: Fleet.LockToken)
        async throws(OperationError)
    {
        let names = spec.lost.filter { !lock.hosts.contains($0) }
        guard !names.isEmpty else { return }
        let hosts = fleet.inventory.hosts.filter { names.contains($0.name) }
        async let members = [String: MemberView].observe(hosts, fleet.memberHTTP)
        let haveData = await names.concurrentMap { name -> Bool in
            let request = AgentPB.ObserveRequest(cluster: fleet.cluster)
            // A host that does not answer has not come back.
            let seen: AgentPB.ObserveResponse? = try? await fleet.agents.call(name, RPC.Agent.observe, request, seconds: 4)
            return seen?.hasData == true
        }
        let views = await members
        let returned = zip(names, haveData).filter { $0.1 || views[$0.0]?.facts != nil }.map(\.0)
        guard let first = returned.first else { return }
        throw OperationError(
            code: 4,
            text: "\(returned.joined(separator: " and ")) came back online and may have data that was presumed lost. Nothing has "
                + "been discarded yet: covey op abort restarts the old members, including \(first)")
    }

    private static func replaceData(
        _ hosts: [String], _ spec: ClusterRebuildSpec, _ fleet: Fleet, _ lock: Fleet.LockToken
    ) async throws(OperationError) {
        // An earlier attempt may already have put the new data in place, and then it must not be set aside.
        let isInPlace = try await fleet.execute(StageRecoveryDataCommand(spec), lock, on: spec.host, seconds: timeout).facts.bool == true
        for name in hosts where name != spec.host || !isInPlace {
            fleet.events.log(
                name, "data quarantined: \(try await fleet.quarantineData(lock, name, spec.backup == nil ? "recovered" : "restored"))")
        }
        try await fleet.execute(ActivateStagedDataCommand(spec), lock, on: spec.host)
    }

    // MARK: The ledger

    private static func distributeLedger(
        _ spec: ClusterRebuildSpec, _ old: Ledger?, _ fleet: Fleet, _ lock: Fleet.LockToken
    ) async throws(OperationError) {
        let view = await fleet.observe()
        for name in lock.hosts {
            guard let there = view.agents[name].flatMap({ Ledger(text: $0.ledger) }), there.token != spec.token else { continue }
            let _: AgentPB.StepResponse = try await fleet.agents.call(
                name, RPC.Agent.writeLedger, AgentPB.WriteLedgerRequest(header: lock.header(fleet.cluster, "discard")), isSafe: false)
        }
        let ledger: Ledger
        if let there = Self.ledger(spec, view) { ledger = there } else { ledger = try first(spec, old, fleet) }
        // Written first to the host that begins. From then on the operation is continued, never started anew.
        try await fleet.writeLedger(lock, ledger, to: [spec.host])
        try await fleet.writeLedger(lock, ledger, to: lock.hosts.filter { $0 != spec.host })
    }

    private static func first(_ spec: ClusterRebuildSpec, _ old: Ledger?, _ fleet: Fleet) throws(OperationError) -> Ledger {
        let member = Ledger.Member(
            name: spec.host, peerURL: spec.peerURL, wasStarted: true, id: hex16(spec.member.rawValue))
        let now = Int64(Clock.wall() / 1_000_000_000)
        var ledger = Ledger(
            cluster: fleet.cluster, state: .active, token: spec.token, clusterID: hex16(spec.cluster.rawValue),
            bootstrapped: now, generation: (old?.generation ?? 0) + 1, digest: fleet.inventory.digest,
            members: [member])
        ledger.isClosed = true
        ledger.replaced = old?.replaced ?? []
        if !spec.ended.isEmpty {
            do throws(PKIError) {
                ledger.replaced.append(
                    try ClusterIncarnationRecord.signReplacement(
                        spec.ended, by: spec.token, cluster: fleet.cluster, at: now, fleet.identity.toAgents))
            } catch { throw OperationError(code: 4, text: "cannot sign the record that retires the old cluster: \(error)") }
        }
        ledger.adopt(fleet.inventory)
        return ledger
    }

    // MARK: Members

    private static func start(_ spec: ClusterRebuildSpec, _ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try requireLedger(spec, view)
        // The other members have joined by now, so this one was started before.
        guard ledger.members.count == 1 else { return }
        let (name, agent) = (spec.host, view.agents[spec.host])
        // The host may not have had a member before, and then it has no certificates.
        if agent?.certificates.isEmpty != false || agent?.certificates.contains(where: { !$0.problem.isEmpty }) == true {
            try await fleet.issueCertificates(lock, [name])
        }
        if agent?.activeRelease.isEmpty != false { try await fleet.releaseDistribution.stageAndActivate(lock, [name]) }
        try await fleet.render(lock, [name])
        try await fleet.control(lock, [name], [.unmask, .enable, .start])
        let host = try fleet.host(name)
        try await fleet.wait(seconds: timeout, "\(name) is not healthy", of: name) {
            await fleet.members([host])[name]?.isHealthy == true
        }
        let proven = try await fleet.bootstrapper.verify(ledger, [name])
        guard proven.memberIDs == [name: hex16(spec.member.rawValue)] else {
            throw OperationError(code: 4, text: "\(name) is not the only member, or has an unexpected member ID: \(proven.memberIDs)")
        }
    }

    /// Adds the other members one by one. If one of them fails, the others still join, and clients are served.
    private static func addOthers(_ spec: ClusterRebuildSpec, _ ready: Set<String>, _ fleet: Fleet, _ lock: Fleet.LockToken) async {
        for name in fleet.inventory.voters.map(\.name) where name != spec.host && lock.hosts.contains(name) {
            do throws(OperationError) { try await add(name, isReady: ready.contains(name), spec, fleet, lock) } catch {
                fleet.events.log(name, "did not rejoin: \(error.text)")
                // A learner that never arrives would block the next one.
                do throws(OperationError) { try await fleet.membership.removeLearners(lock) } catch { fleet.events.log(name, error.text) }
            }
        }
        _ = await fleet.intermediateCAs.distribute(lock)
    }

    private static func add(
        _ name: String, isReady: Bool, _ spec: ClusterRebuildSpec, _ fleet: Fleet, _ lock: Fleet.LockToken
    ) async throws(OperationError) {
        let view = await fleet.observe()
        let members = try requireLedger(spec, view).members.filter(\.wasStarted).map(\.name)
        if members.contains(name) { return }
        var desired = ChangePlan.DesiredState(inventory: fleet.inventory, voters: (members + [name]).sorted())
        desired.acceptsAnyCount = true
        let plan: ChangePlan
        do throws(ChangePlan.Refusal) { plan = try ChangePlan.decide(desired, fleet.observedState(view)) } catch {
            throw OperationError(code: 4, text: "\(error)")
        }
        try await fleet.membership.perform(plan, lock, attestedDead: [], ready: isReady ? [name] : [], isLast: false)
    }

    private static func logOutcome(_ ledger: Ledger, _ fleet: Fleet) async {
        let count = ledger.members.count
        let views = await fleet.members(fleet.inventory.hosts.filter(ledger.has))
        let revision = views.values.compactMap(\.facts?.revision).max().map { " at revision \($0)" } ?? ""
        fleet.events.log(
            "\(fleet.cluster) is serving\(revision): \(count) \(count == 1 ? "voter" : "voters"), can lose "
                + "\((count - 1) / 2). Existing watches must be restarted")
        let missing = fleet.inventory.voters.filter { !ledger.has($0) }.map(\.name)
        guard !missing.isEmpty else { return }
        fleet.events.log(
            "not rejoined: \(missing.joined(separator: ", ")); when they are reachable again, with or without their old "
                + "data, run: covey apply -f "
                + fleet.file.path
        )
    }

    // MARK: The way back

    /// As long as the new data is not in place, it can be set aside and the old servers started again.
    func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        guard let newCluster else { return }
        let view = await fleet.observe()
        guard Self.ledger(newCluster, view) == nil else {
            throw OperationError(
                code: 3, text: "the new data is already active, which cannot be undone automatically; to continue: covey op resume")
        }
        if lock.hosts.contains(newCluster.host) { try await fleet.execute(DiscardStagedDataCommand(newCluster), lock, on: newCluster.host) }
        let members = view.ledger?.members.map(\.name) ?? []
        let names = lock.hosts.filter { members.contains($0) }
        if !names.isEmpty {
            try await fleet.control(lock, names, [.unmask, .enable, .start])
            fleet.events.log("restarted the members on \(names.joined(separator: ", ")) with their previous data")
        }
        let apiServers = newCluster.apiServers.filter(lock.hosts.contains)
        for name in apiServers { try await fleet.execute(StartAPIServerCommand(), lock, on: name) }
        if !apiServers.isEmpty { fleet.events.log("restarted the API servers on \(apiServers.joined(separator: ", "))") }
    }
}

/// New hosts get their certificates and the program while the first one is still busy with the data.
private final class PreparedHosts: Sendable {
    private let ready = Mutex<Set<String>>([])
    var names: Set<String> { ready.withLock { $0 } }

    func prepare(_ hosts: [String], _ fleet: Fleet, _ lock: Fleet.LockToken) async {
        _ = await hosts.concurrentMap { [self] name in
            do throws(OperationError) {
                try await fleet.issueCertificates(lock, [name])
                try await fleet.releaseDistribution.stageAndActivate(lock, [name])
                _ = ready.withLock { $0.insert(name) }
            } catch {
                // It is tried again when the host's turn comes, and the reason is told then.
            }
        }
    }
}
