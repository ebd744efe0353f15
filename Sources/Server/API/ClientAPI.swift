// Builds the gRPC services of a member, and connects gRPC to `CallPipeline`.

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
    package let pipeline: CallPipeline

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
        let limiter = ClientLimiter(limits, member: member, server: server, longReads: longReads)
        pipeline = CallPipeline(member: member, server: server, methods: methods, waiters: waiters, limiter: limiter, tracer: tracer)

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
        elections = ElectionService(member: member, client: client)
        locks = LockService(member: member, client: client)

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
        let isTraced = pipeline.isTracing
        for route in methods.unary.keys.sorted().map(pipeline.route) {
            server.router.unary(route.path) { [unowned self] context, message in
                clientVersions.unary(context, hasMetadata: !context.hasNoMetadata)
                var caller = Caller(context, isTraced: isTraced)
                if member.raft.isLearner { caller.expectsLaterLearnerRefusal = context.metadataText("client-api-version") ?? "" >= "3.6" }
                pipeline.call(route, caller, message, .call(context.call))
            }
        }
        for path in methods.streams.keys.sorted() {
            server.router.stream(path) { [unowned self] context in
                clientVersions.stream(context)
                return pipeline.open(path, Caller(context, isTraced: isTraced), GRPCOutlet(server, context.call))
            }
        }
    }
}
