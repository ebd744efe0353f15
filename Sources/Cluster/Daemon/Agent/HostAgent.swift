// The agent of one host: its steps, queries and controllers. It knows neither Linux nor gRPC, so the simulator runs it unchanged (ADR 47).

import Advice
import AgentProtocol
import Host
import IO
import Inventory
import Operations
import Protobuf
import Rules

package struct HostAgent: Sendable {
    package struct Settings: Sendable {
        /// The inventory file to follow; nil for none.
        package var inventoryPath: String?
        /// The pause after each member that the reconciler restarts.
        package var soak = Duration.seconds(30)
        /// Why the server would refuse a configuration file; nil if it would not.
        package var validateConfiguration: @Sendable ([UInt8]) -> String? = { _ in nil }

        package init() {}
    }

    package let actor: HostActor
    package let maintenance: MaintenanceController
    private let settings: Settings
    let cluster: ClusterAccess
    private let routes: [String: Route]

    /// Has enforced the record when it returns, so the port may be opened and servers may be started. `connect` loads the agent's
    /// certificate.
    package init(
        _ paths: AgentPaths, _ host: HostRecord, _ settings: Settings, _ environment: HostEnvironment,
        supervisor: @Sendable () throws -> any ServiceBackend, connect: () throws -> ClusterAccess
    ) throws {
        paths.recoverInterruptedRenewal(on: environment.disk)
        let cluster: ClusterAccess
        do { cluster = try connect() } catch {
            throw AgentError(
                .failed, "cannot load the agent's identity: \(error). On the operator's machine, run: \(Remedy.enroll(host: host.name))")
        }
        let actor = try HostActor(environment) {
            let machine = Machine(paths, host, try supervisor(), environment)
            machine.validateConfiguration = settings.validateConfiguration
            machine.inventoryFile = settings.inventoryPath.map { InventoryWatcher(path: $0, of: host, on: environment.disk) }
            let managed = ManagedHost(machine, signatures: cluster.signatures)
            managed.enforceRecord()
            try RevocationLists(machine).createAgentListIfMissing()
            return managed
        }
        maintenance = MaintenanceController(host: host.name, environment.runtime) {
            guard let record = try await actor.run({ host throws(AgentError) in try host.acceptor.record() }) else { return nil }
            return try cluster.coordinator(record.inventory, at: Remedy.defaultFile, uid: host.uid, known: record)
        }
        self.actor = actor
        self.cluster = cluster
        self.settings = settings
        routes = Dictionary(uniqueKeysWithValues: Route.all.map { ($0.method.path, $0) })
    }

    // MARK: Requests

    /// The methods that change a host or the cluster.
    package static var stepMethods: [String] { Route.steps.map(\.method.path) }

    package var methods: [String] { routes.keys.sorted() }

    /// Returns the encoded response. The transport has authenticated the caller.
    package func respond(to method: String, _ envelope: AgentPB.Envelope, from caller: Caller) async throws(AgentError) -> [UInt8] {
        guard let route = routes[method] else { throw AgentError(.invalidRequest, "unknown method \(method.reported)") }
        try await actor.run { host throws(AgentError) in try host.admit(envelope, from: caller, route.access) }
        return try await route.respond(envelope.request, caller, actor)
    }

    // MARK: Controllers

    package func healthObserver(_ probe: ClusterProbe, inheriting findings: [Finding] = []) -> HealthObserver {
        HealthObserver(actor, cluster, probe, HealthTracker(inheriting: findings))
    }

    /// Runs until the runtime is interrupted. `inhibitor` is nil if the host's shutdown cannot be delayed.
    package func runControllers(inhibitor: (any ShutdownInhibitor)?, and others: [any Controller] = []) async {
        await actor.run { [maintenance] in $0.acceptor.objectionToReplacing = maintenance.objection }
        var all: [any Controller] = [
            HostController(agent: actor, interval: .seconds(5), round: Self.enforceRecord),
            RecordGossip(agent: actor, transport: cluster.transport),
            MemberCertificateRenewal(agent: actor, transport: cluster.transport),
            SpareIssuerCheck(agent: actor),
            MaintenanceObserver(maintenance: maintenance, runtime: actor.runtime),
            MaintenanceRunner(maintenance: maintenance, agent: actor),
            MaintenancePublisher(maintenance: maintenance, agent: actor, inhibitor: inhibitor),
        ]
        if let path = settings.inventoryPath { all.append(Reconciler(actor, cluster, path: path, soak: settings.soak)) }
        await (all + others).run(on: actor.runtime)
    }

    @Sendable private static func enforceRecord(_ host: ManagedHost) {
        let machine = host.machine
        let enrolled = machine.fileErrors.reporting(else: nil) { try HostRecord(in: machine.paths.agent, on: machine.disk) }
        // An agent that outlived a new enrollment would restore the old cluster's files.
        if let enrolled, enrolled != machine.host {
            machine.warn("this host was enrolled again with another address or cluster; start the agent again")
            return machine.runtime.terminate()
        }
        host.enforceRecord()
        if machine.knownRecord?.membership != nil { host.server.reloadUnitsIfNeeded() }
        machine.fileErrors.reporting { try host.identity.removeOldIdentity() }
        BackupWorkerSupervisor(host).update()
    }
}

/// A method of the agent's service.
private struct Route: Sendable {
    let method: MethodDescriptor
    let access: RequestAccess
    let respond: @Sendable ([UInt8], Caller, HostActor) async throws(AgentError) -> [UInt8]

    static let steps = AgentStepRegistry.all.map { step($0) } + AgentStepRegistry.long.map { longStep($0) }
    static let all = steps + AgentQueryRegistry.all.map { query($0) }

    /// The acceptor refuses a step that agents may not request, so that the attempt is audited.
    private static func step<Step: SynchronousStep>(_ step: Step.Type) -> Route {
        Route(method: Step.method, access: .hostsOfCluster) { bytes, caller, agent throws(AgentError) in
            let request: Step.Request = try decode(bytes)
            return try await agent.run(as: caller) { host throws(AgentError) in try host.runStep(step, request, by: caller.principal) }
                .encoded()
        }
    }

    private static func longStep<Step: LongRunningStep>(_ step: Step.Type) -> Route {
        Route(method: Step.method, access: .hostsOfCluster) { bytes, caller, agent throws(AgentError) in
            try await agent.run(step, decode(bytes), by: caller).encoded()
        }
    }

    private static func query<Query: AgentQuery>(_ query: Query.Type) -> Route {
        Route(method: Query.method, access: Query.access) { bytes, caller, agent throws(AgentError) in
            try await Query.respond(decode(bytes), caller, agent).encoded()
        }
    }

    private static func decode<Request: WireMessage>(_ bytes: [UInt8]) throws(AgentError) -> Request {
        do throws(WireError) { return try Request(decoding: bytes) } catch { throw AgentError(.invalidRequest, "\(error)") }
    }
}

extension ManagedHost {
    /// The checks that every request passes before it is decoded.
    func admit(_ envelope: AgentPB.Envelope, from identity: Caller, _ access: RequestAccess) throws(AgentError) {
        let caller = identity.principal
        try acceptor.checkAddressee(uid: envelope.clusterUid, host: envelope.host)
        if access != .anyAgent { try acceptor.checkIsListed(caller, serial: identity.serial) }
        switch access {
        case .operators where !caller.isOperator:
            throw AgentError(.denied, "\"\(caller)\" is not authorized to make this request to an agent")
        case .operators, .anyAgent: return
        case .hostsOfCluster: try acceptor.authorize(caller)
        case .hostsOfClusterIfKnown: if machine.knownRecord != nil { try acceptor.authorize(caller) }
        }
    }
}
