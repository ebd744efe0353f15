// The services that clients can call, by method. gRPC and the JSON gateway share one table. A unary method is a function of
// (caller, message, reply); a stream method creates a `ServiceStream` for each call.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine
import Telemetry
import Transport

/// The transport's end of a stream, whichever transport it is.
package protocol StreamOutlet: AnyObject {
    /// Sends a message. Returns how many bytes now wait for the peer; nil when the stream is gone.
    func send(_ encode: (inout Bytes) -> Void) -> Int?
    func finish(_ status: GRPCStatus)
    func notifyWritable()
    /// The connection's number, used to schedule long work fairly. Negative for internal calls.
    var connection: Int32 { get }
    /// How many bytes wait for the peer.
    var queuedBytes: Int { get }
    /// The largest chunk that this transport can process without blocking the loop. Larger messages should be sent in chunks.
    var pieceBytes: Int { get }
    /// Sends the beginning of a message. `rest` more bytes follow through `sendRest`.
    func begin(rest: Int, _ encode: (inout Bytes) -> Void)
    func sendRest(_ part: RawSpan)
}

extension StreamOutlet {
    package var pieceBytes: Int { LongReads.largePieceWeight }
}

/// The service's end of a stream.
package protocol ServiceStream: AnyObject {
    func message(_ message: RawSpan)
    func halfClosed()
    func cancelled()
    func writable()
}

package final class ClientAPI {
    package typealias Unary = (Caller, RawSpan, Reply) -> Void
    package typealias Open = (Caller, any StreamOutlet) -> any ServiceStream

    package let member: ReplicaServer
    package let server: GRPCServer
    package private(set) var unary: [String: Unary] = [:]
    package private(set) var streams: [String: Open] = [:]
    package let clientVersions = ClientVersions()
    let hasher: any PasswordHasher
    let passwords: PasswordQueue
    let scans = Worker(name: "scans")
    let longReads: LongReads
    let tracer: Tracer?
    private var limits: ClientLimits?
    package private(set) var watchService: WatchService!
    package var isServing = true
    var healthStreams: [HealthStream] = []
    /// Each call passes through here: nothing refers to this object weakly.
    let tether = Tether<ClientAPI>()
    private var leaderStreams: [WeakStream] = []
    private var leaderlessChecks = 0
    /// How long reads take.
    var rangeTimes = SampledTimes()
    /// The size of the requests that wait in `later`.
    var waitingBytes = 0

    /// `accessLog`: nil disables the access log. `tracer`: nil disables tracing.
    package init(
        member: ReplicaServer, server: GRPCServer, hasher: any PasswordHasher, accessLog: AccessLog? = nil, tracer: Tracer? = nil,
        limits: ClientLimitRules = ClientLimitRules()
    ) {
        self.member = member
        self.limits = limits.isEmpty ? nil : ClientLimits(limits)
        self.tracer = tracer
        self.hasher = hasher
        self.server = server
        longReads = LongReads(member, server)
        passwords = PasswordQueue(member, server)
        member.server = server
        server.observeShareTaken = { [unowned member] peer, method, took in member.turns.note("\(method) from \(peer.address)", took) }
        tether.tie(to: self)
        watchService = WatchService(self)
        member.watches = watchService
        member.onPermissionsChanged = { [unowned self] in
            self.member.windows.permissions += 1
            watchService.checkPermissions()
        }
        addKV()
        addLease()
        addCluster()
        addMaintenance()
        addAuth()
        addElection()
        addLock()
        addWatch()
        addHealth()
        addChanges()
        addQuotas()
        if let accessLog { tell(accessLog) }
        // The access log, traces and limits must see every call.
        if accessLog == nil, tracer == nil, limits.isEmpty { server.makeLoopService = { [unowned self] in LoopReads(self, $0) } }
        route()
    }

    deinit {
        tether.cut()
        member.watches = nil
        member.sendLarge = { _, _, _ in }
    }

    var state: StateMachine { member.state }

    // MARK: Registration

    /// Who may call a method. Checked first, before the request is decoded.
    enum Admission { case anyone, user, administrator }

    /// Which state a method sees; docs/spec/freshness.md lists it for every method.
    enum Freshness {
        /// What this member has applied. For methods that go through the log, and those that describe this member.
        case local
        /// At least everything that was acknowledged anywhere before the call arrived.
        case linearizable
    }

    func add(_ method: String, _ serve: @escaping Unary) {
        unary[method] = { [unowned self] caller, message, reply in
            if caller.token != nil, isAhead(caller) { return later(message, reply) { serve(caller, $0, reply) } }
            serve(caller, message, reply)
        }
    }

    func add(stream method: String, _ open: @escaping Open) {
        streams[method] = { [unowned self] caller, outlet in
            isAhead(caller) ? LateStream(self, caller, outlet, open) : open(caller, outlet)
        }
    }

    /// Replaces a registered handler with a wrapper around it.
    func replace(_ method: String, _ serve: @escaping Unary) { unary[method] = serve }
    func replace(stream method: String, _ open: @escaping Open) { streams[method] = open }

    /// Registers a unary method that authorizes its caller itself, depending on the request.
    func add<Message: WireMessage>(
        _ method: String, _ type: Message.Type, _ serve: @escaping (Caller, Message, Reply) throws(GRPCStatus) -> Void
    ) {
        add(
            method,
            Admitted<Message>(admission: .anyone, freshness: .local) { caller, _, request, reply throws(GRPCStatus) in
                try serve(caller, request, reply)
            })
    }

    /// Registers a unary method with the callers who may use it. `serve` must have no effect when it throws, because it may be
    /// called again; see `refuse`.
    func add<Message: WireMessage>(
        _ method: String, for admission: Admission, _ type: Message.Type, freshness: Freshness = .local,
        _ serve: @escaping (Identity, Message, Reply) throws(GRPCStatus) -> Void
    ) {
        add(
            method,
            Admitted<Message>(admission: admission, freshness: freshness) { _, identity, request, reply throws(GRPCStatus) in
                try serve(identity, request, reply)
            })
    }

    private func add<Message>(_ path: String, _ method: Admitted<Message>) {
        add(path) { [unowned self] caller, bytes, reply in call(method, caller, bytes, reply, isSettled: false) }
    }

    private struct Admitted<Message: WireMessage> {
        var admission: Admission
        var freshness: Freshness
        var serve: (Caller, Identity, Message, Reply) throws(GRPCStatus) -> Void
    }

    /// `isSettled`: this member has applied everything that was acknowledged before the call arrived.
    private func call<Message>(_ method: Admitted<Message>, _ caller: Caller, _ bytes: RawSpan, _ reply: Reply, isSettled: Bool) {
        let again = { [unowned self] (bytes: RawSpan) in call(method, caller, bytes, reply, isSettled: true) }
        do throws(GRPCStatus) {
            let identity = method.admission == .anyone ? .anonymous : try identify(caller)
            switch method.admission {
            case .anyone: break
            case .user: try state.auth.checkUser(identity)
            case .administrator: try state.auth.checkAdmin(identity)
            }
            let request = try decode(Message.self, bytes)
            if method.freshness == .linearizable, !isSettled, !member.readsAtOnce { return later(bytes, reply, again) }
            try method.serve(caller, identity, request, reply)
        } catch { refuse(error, bytes, reply, isSettled, again: again) }
    }

    func decode<Message: WireMessage>(_ type: Message.Type, _ bytes: RawSpan) throws(GRPCStatus) -> Message {
        do throws(WireError) { return try Message(decoding: bytes) } catch {
            throw EtcdError.undecodableRequest("\(error)")
        }
    }

    private func route() {
        for (method, serve) in unary.sorted(by: { $0.key < $1.key }) {
            let isForLearners = ClientAPI.learnerMethods.contains(method)
            server.router.unary(method) { [unowned self] context, message in
                let hasMetadata = !context.hasNoMetadata
                clientVersions.unary(context, hasMetadata: hasMetadata)
                let caller = !hasMetadata && !context.hasPeerName ? .plain : Caller(context)
                let reply = tracer == nil ? .call(context.call) : traced(method, context, message)
                if isRestricted, let refusal = refusal(caller, method, message, isForLearners: isForLearners) {
                    return member.respond(reply, .failure(refusal))
                }
                if limits != nil, let refusal = overLimit(caller, context.call) { return member.respond(reply, .failure(refusal)) }
                if caller.requiresLeader, !member.hasLeader { return member.respond(reply, .failure(EtcdError.noLeader)) }
                serve(caller, message, reply)
            }
        }
        for (method, open) in streams.sorted(by: { $0.key < $1.key }) {
            let isForLearners = ClientAPI.learnerMethods.contains(method)
            server.router.stream(method) { [unowned self] context in
                clientVersions.stream(context)
                let caller = Caller(context)
                let outlet = GRPCOutlet(server, context.call)
                if isRestricted, !isForLearners { return RefusedStream(outlet, EtcdError.notSupportedForLearner) }
                if limits != nil, let refusal = overLimit(caller, context.call) { return RefusedStream(outlet, refusal) }
                if caller.requiresLeader, !member.hasLeader { return RefusedStream(outlet, EtcdError.noLeader) }
                let stream = GRPCStream(caller, outlet, open)
                if caller.requiresLeader { leaderStreams.append(WeakStream(stream: stream, outlet: outlet)) }
                return tracer == nil ? stream : traced(stream, method, context, outlet)
            }
        }
        watchLeader()
    }

    /// Applies the client's rate limits. The cluster's own hosts are exempt, because they manage the cluster.
    func overLimit(_ caller: Caller, _ call: Call) -> GRPCStatus? {
        guard limits != nil, let peer = server.peer(of: call), !peer.isHost else { return nil }
        let user = state.auth.isEnabled && caller.token != nil ? (try? identify(caller))?.user : nil
        let client = user.map { String(decoding: $0, as: UTF8.self) } ?? peer.commonName ?? peer.host
        return limits?.take(client, bytes: server.takeTransferred(of: call), now: member.loop.now)
    }

    /// `admitLargeRead` for a call through the JSON gateway. Internal reads are not limited.
    func admitLargeRead(_ caller: Caller) throws(GRPCStatus) {
        if let call = caller.call { try admitLargeRead(from: call.connection) }
    }

    /// Called when a response has turned out to be a large one, before anything of it is sent.
    func admitLargeRead(from connection: Int32) throws(GRPCStatus) {
        guard let limits, let peer = server.peer(ofConnection: connection), !peer.isHost else { return }
        try limits.admitLargeRead(peer.commonName ?? peer.host, underWay: longReads.count(of: peer))
    }

    // MARK: Learners

    private static let learnerMethods: Set<String> = [
        "/etcdserverpb.KV/Range", "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Maintenance/Snapshot",
    ]

    private var isRestricted: Bool { member.isLearner }

    /// A learner may lag unnoticed, so it only serves requests for local data.
    private func refusal(_ caller: Caller, _ method: String, _ message: RawSpan, isForLearners: Bool) -> GRPCStatus? {
        guard isForLearners else { return EtcdError.notSupportedForLearner }
        guard method == "/etcdserverpb.KV/Range" else { return nil }
        guard let request = try? RangeRequestView(decoding: message), request.serializable else {
            return EtcdError.notSupportedForLearner
        }
        return nil
    }

    // MARK: Streams that require a leader

    /// Ends these streams when there has been no leader for three election timeouts.
    private func watchLeader() {
        member.loop.schedule(after: member.settings.electionTimeout) { [tether] in tether.owner?.checkLeader() }
    }

    private func checkLeader() {
        guard !member.isStopped else { return }
        leaderlessChecks = member.hasLeader ? 0 : leaderlessChecks + 1
        leaderStreams.removeAll { $0.stream == nil }
        if leaderlessChecks >= 3 {
            let ended = leaderStreams
            leaderStreams = []
            for entry in ended {
                guard let stream = entry.stream else { continue }
                stream.cancelled()
                entry.outlet.finish(EtcdError.noLeader)
            }
        }
        watchLeader()
    }

    // MARK: Callers

    /// The identity of the caller. Throws when the credentials are unknown.
    func identify(_ caller: Caller) throws(GRPCStatus) -> Identity {
        guard state.auth.isEnabled, !caller.isInternal else { return .anonymous }
        if let user = caller.user { return Identity(user: user, authRevision: state.auth.revision) }
        if let token = caller.token {
            guard let identity = state.auth.identify(token: token, clock: state.clock) else { throw EtcdError.invalidAuthToken }
            return identity
        }
        if let name = caller.commonName, !caller.isGateway {
            return Identity(user: Bytes(name.utf8), authRevision: state.auth.revision)
        }
        return .anonymous
    }

    /// Throws unless the caller is an administrator.
    func requireAdmin(_ caller: Caller) throws(GRPCStatus) -> Identity {
        let identity = try identify(caller)
        try state.auth.checkAdmin(identity)
        return identity
    }

    /// Records the current identity, for a call that may take longer than the caller's token is valid.
    func settled(_ caller: Caller) throws(GRPCStatus) -> Caller {
        let identity = try identify(caller)
        guard state.auth.isEnabled, !caller.isInternal else { return caller }
        // A signed token may be outdated, which the name alone would no longer show.
        try state.auth.checkUser(identity)
        var caller = caller
        caller.user = identity.user
        return caller
    }

    /// The header of responses that do not result from applying an entry.
    func header(revision: Bool = true) -> ResponseHeader {
        var header = state.responseHeader
        if !revision { header.revision = 0 }
        return header
    }

    func answer(_ reply: Reply, _ message: some WireMessage) { member.respond(reply, .success(message.encoded())) }
}

extension Caller {
    init(_ context: CallContext) {
        self.init()
        // A host certificate never identifies a user (except the agent's), so compromising an issuing host does not grant a user's rights.
        commonName = context.peer.isHost && context.peer.commonName != Self.ofAgents ? nil : context.peer.commonName
        if context.hasNoMetadata { return }
        token = (context.metadata("token") ?? context.metadata("authorization")).map(Caller.withoutBearer)
        requiresLeader = context.metadata("hasleader") == Bytes("true".utf8)
        isGateway = context.metadata("grpcgateway-accept") != nil
    }

    /// The metadata that this file and `ClientVersions` read.
    static let metadataRead = ["token", "authorization", "hasleader", "grpcgateway-accept", "client-api-version"]

    /// The name with which a host's agent checks its member. A user with this name may be created for it.
    private static let ofAgents = "covey-health"

    static func withoutBearer(_ value: Bytes) -> Bytes {
        value.starts(with: Array("Bearer ".utf8)) ? Bytes(value.dropFirst(7)) : value
    }
}

/// gRPC's end of a stream.
final class GRPCOutlet: StreamOutlet {
    private unowned let server: GRPCServer
    let call: Call
    /// Observes the status with which the server ends the stream.
    var ended: ((GRPCStatus) -> Void)?

    init(_ server: GRPCServer, _ call: Call) {
        self.server = server
        self.call = call
    }

    func send(_ encode: (inout Bytes) -> Void) -> Int? { server.send(call, encode) }
    func begin(rest: Int, _ encode: (inout Bytes) -> Void) { server.begin(call, rest: rest, encode) }
    func sendRest(_ part: RawSpan) { server.sendRest(call, part) }
    func finish(_ status: GRPCStatus) {
        ended?(status)
        server.finish(call, status)
    }

    func notifyWritable() { server.notifyWritable(call) }
    var connection: Int32 { call.connection }
    var queuedBytes: Int { server.queuedBytes(call) }
}

private struct WeakStream {
    weak var stream: GRPCStream?
    let outlet: GRPCOutlet
}

/// A rejected stream. It ends at its first event, because the call is still being dispatched when this object is created.
private final class RefusedStream: StreamHandler {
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

final class GRPCStream: StreamHandler, ServiceStream {
    private let stream: any ServiceStream

    init(_ caller: Caller, _ outlet: GRPCOutlet, _ open: ClientAPI.Open) { stream = open(caller, outlet) }

    func message(_ message: RawSpan) { stream.message(message) }
    func halfClosed() { stream.halfClosed() }
    func cancelled() { stream.cancelled() }
    func writable() { stream.writable() }
}
