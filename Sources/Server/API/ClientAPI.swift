// Builds the gRPC services of a member, and routes calls to them. The checks that apply to every call are here: learners, client
// limits and the requirement of a leader. The JSON gateway calls the same handlers through `methods`.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

package final class ClientAPI {
    package let member: Replica
    package let server: HTTPServer
    package let methods: MethodTable
    package let clientVersions = ClientVersionCounter()
    package let longReads: LongReads
    package let limiter: ClientLimiter
    package let learners: LearnerPolicy
    package let tracing: CallTracing

    // The services are owned here; their handlers in `methods` refer to them as `unowned`.
    package let kv: KVService
    package let leases: LeaseService
    package let cluster: ClusterService
    package let maintenance: MaintenanceService
    package let servingStatus: HealthCheckService
    private let watches: WatchService
    private let auth: AuthService
    private let elections: ElectionService
    private let locks: LockService
    private let changes: ChangeFeedService
    private let quotas: QuotaService

    /// These boxes replace weak references to this object and to the member, which would slow down retain and release on every call.
    package let weakSelf = UnsafeWeakBox<ClientAPI>()
    private let weakMember = UnsafeWeakBox<Replica>()
    /// The streams that require a leader. The server owns their handlers, and releases each one when its call ends.
    private var leaderStreams: [GRPCOutlet] = []
    private var leaderlessChecks = 0

    /// `accessLog`: nil disables the access log. `tracer`: nil disables tracing.
    package init(
        member: Replica, server: HTTPServer, hasher: any PasswordHasher, accessLog: AccessLog? = nil, tracer: Tracer? = nil,
        limits: ClientLimitRules = ClientLimitRules()
    ) {
        self.member = member
        self.server = server
        let waiters = AppliedIndexWaiters(member: member)
        let forwarder = LeaderForwarder(member: member)
        let scans = Worker(name: "scans")
        methods = MethodTable(member: member, waiters: waiters)
        longReads = LongReads(member, server)
        limiter = ClientLimiter(limits, member: member, server: server, longReads: longReads)
        learners = LearnerPolicy(member: member)
        tracing = CallTracing(tracer: tracer, member: member, server: server)

        quotas = QuotaService(member: member)
        kv = KVService(member: member, waiters: waiters, longReads: longReads, limiter: limiter, server: server, quotas: quotas)
        leases = LeaseService(member: member, forwarder: forwarder, longReads: longReads, limiter: limiter, waiters: waiters, scans: scans)
        cluster = ClusterService(member: member, waiters: waiters, forwarder: forwarder)
        maintenance = MaintenanceService(member: member, scans: scans)
        servingStatus = HealthCheckService(member: member)
        watches = WatchService(member: member, longReads: longReads)
        auth = AuthService(member: member, server: server, hasher: hasher)
        changes = ChangeFeedService(member: member, scans: scans)
        let client = InProcessClient(member: member, watches: watches, methods: methods, leases: leases)
        elections = ElectionService(member: member, server: server, client: client)
        locks = LockService(member: member, server: server, client: client)

        weakSelf.set(to: self)
        weakMember.set(to: member)
        connectMember()
        registerServices()
        if let accessLog { AccessLogInterceptor(member: member, methods: methods).install(accessLog) }
        // Serve reads on I/O threads only if there is no access log, tracing or rate limit, because those must see every call.
        if accessLog == nil, tracer == nil, limits.isEmpty {
            server.makeLoopService = { [unowned self] in IOThreadReadService(self.member, weakMember, times: kv.rangeTimes, $0) }
        }
        route()
    }

    deinit {
        weakSelf.clear()
        weakMember.clear()
        member.applier.watches = nil
        member.responder.sendLarge = { _, _, _ in }
    }

    package var state: StateMachine { member.state }

    private func connectMember() {
        member.responder.server = server
        server.observeSliceExceeded = { [unowned member] peer, method, took in
            member.scheduler.times.note("\(method) from \(peer.address)", took)
        }
        member.applier.watches = watches
        member.responder.sendLarge = { [unowned longReads] reply, beginning, rest in longReads.send(reply, beginning, rest) }
        member.scheduler.flush = { [server] in server.flush() }
        member.observe { [weakSelf] event in
            switch event {
            case .effect(.permissionsChanged, _), .storeReplaced: weakSelf.owner?.watches.checkPermissions()
            default: break
            }
        }
    }

    private func registerServices() {
        kv.register(in: methods)
        leases.register(in: methods)
        cluster.register(in: methods)
        maintenance.register(in: methods)
        auth.register(in: methods)
        elections.register(in: methods)
        locks.register(in: methods)
        watches.register(in: methods)
        servingStatus.register(in: methods)
        changes.register(in: methods)
        quotas.register(in: methods)
    }

    private func route() {
        for (method, serve) in methods.unary.sorted(by: { $0.key < $1.key }) {
            server.router.unary(method) { [unowned self] context, message in
                let hasMetadata = !context.hasNoMetadata
                clientVersions.unary(context, hasMetadata: hasMetadata)
                let caller = !hasMetadata && !context.hasPeerName ? .plain : Caller(context)
                let reply = tracing.tracer == nil ? .call(context.call) : tracing.traced(method, context, message)
                if let refusal = learners.refusal(method, message) {
                    return member.respond(reply, .failure(refusal))
                }
                if limiter.isEnabled, let refusal = limiter.overLimit(caller, context.call) {
                    return member.respond(reply, .failure(refusal))
                }
                if caller.requiresLeader, !member.hasLeader { return member.respond(reply, .failure(EtcdError.noLeader)) }
                serve(caller, message, reply)
            }
        }
        for (method, open) in methods.streams.sorted(by: { $0.key < $1.key }) {
            server.router.stream(method) { [unowned self] context in
                clientVersions.stream(context)
                let caller = Caller(context)
                let outlet = GRPCOutlet(server, context.call)
                if learners.refuses(stream: method) { return RejectedStream(outlet, EtcdError.notSupportedForLearner) }
                if limiter.isEnabled, let refusal = limiter.overLimit(caller, context.call) { return RejectedStream(outlet, refusal) }
                if caller.requiresLeader, !member.hasLeader { return RejectedStream(outlet, EtcdError.noLeader) }
                let stream = open(caller, outlet)
                if caller.requiresLeader { leaderStreams.append(outlet) }
                return tracing.tracer == nil ? stream : tracing.traced(stream, method, context, outlet)
            }
        }
        watchLeader()
    }

    // MARK: Streams that require a leader

    /// Starts the periodic check that ends leader-requiring streams after three election timeouts without a leader.
    private func watchLeader() {
        member.loop.schedule(after: member.settings.electionTimeout) { [weakSelf] in weakSelf.owner?.checkLeader() }
    }

    private func checkLeader() {
        guard !member.isStopped else { return }
        leaderlessChecks = member.hasLeader ? 0 : leaderlessChecks + 1
        leaderStreams.removeAll { server.streamHandler(of: $0.call) == nil }
        if leaderlessChecks >= 3 {
            let ended = leaderStreams
            leaderStreams = []
            for outlet in ended {
                guard let stream = server.streamHandler(of: outlet.call) else { continue }
                stream.cancelled()
                outlet.finish(EtcdError.noLeader)
            }
        }
        watchLeader()
    }
}

/// A rejected stream. It ends at its first event, because the call is still being dispatched when this object is created.
private final class RejectedStream: StreamHandler {
    private let outlet: GRPCOutlet
    private let status: GRPCStatus
    private var isOver = false

    init(_ outlet: GRPCOutlet, _ status: GRPCStatus) {
        self.outlet = outlet
        self.status = status
    }

    private func end() {
        guard !isOver else { return }
        isOver = true
        outlet.finish(status)
    }

    func message(_ message: RawSpan) { end() }
    func halfClosed() { end() }
    func cancelled() { isOver = true }
    func writable() {}
}
