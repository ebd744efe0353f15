// The one way from a client to a service, over gRPC, JSON or a WebSocket (docs/adr/0045-one-call-pipeline.md).
//
//     transport -> deadline -> tracing -> size -> learner -> client limits -> hasleader -> service
//        '------------------------ CallLifetime: cancellation --------------------------------^

import GRPC
import Linux
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

package final class CallPipeline {
    /// A unary method, looked up once because the lookup costs as much as a small call.
    struct UnaryRoute {
        let path: String
        let serve: MethodTable.UnaryHandler
        let isWaiting: Bool
    }

    /// Weak, because a service that refuses a unary call does not finish its lifetime.
    private struct WeakLifetime { weak var value: CallLifetime? }

    /// After this many election timeouts without a leader, the calls that require one end.
    private static let leaderlessChecksMax = 3

    private let member: Replica
    private let server: HTTPServer
    private let methods: MethodTable
    private let waiters: AppliedIndexWaiters
    private let learners: LearnerPolicy
    private let limiter: ClientLimiter
    private let tracing: CallTracing
    private var requiringLeader: [WeakLifetime] = []
    /// The Lock and Campaign calls.
    private var waiting: [WeakLifetime] = []
    private var isDraining = false
    private var leaderlessChecks = 0
    private let weakSelf = UnsafeWeakBox<CallPipeline>()

    init(member: Replica, server: HTTPServer, methods: MethodTable, waiters: AppliedIndexWaiters, limiter: ClientLimiter, tracer: Tracer?) {
        self.member = member
        self.server = server
        self.methods = methods
        self.waiters = waiters
        self.limiter = limiter
        learners = LearnerPolicy(member: member)
        tracing = CallTracing(tracer: tracer, member: member, server: server)
        weakSelf.set(to: self)
        scheduleLeaderCheck()
    }

    deinit { weakSelf.clear() }

    package var isTracing: Bool { tracing.tracer != nil }

    /// Returns a lifetime that ends when the client of `call` leaves, or after `timeout`.
    package func makeLifetime(of call: ServerCall?, timeout: UInt64? = nil) -> CallLifetime {
        let lifetime = CallLifetime(member.loop, timeout: timeout)
        if let call { server.observe(call, lifetime) }
        return lifetime
    }

    // MARK: Unary calls

    func route(_ path: String) -> UnaryRoute {
        guard let serve = methods.unary[path] else { unreachable("no service for \(path)") }
        return UnaryRoute(path: path, serve: serve, isWaiting: methods.waiting.contains(path))
    }

    /// If the caller's lifetime is cancelled, `reply` may or may not get a result.
    package func call(_ path: String, _ caller: Caller, _ message: RawSpan, _ reply: Reply) { call(route(path), caller, message, reply) }

    @inline(__always)
    func call(_ route: UnaryRoute, _ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        if let lifetime = caller.lifetime {
            lifetime.checkDeadline()
            guard lifetime.isOpen else { return }
        }
        let reply = isTracing ? tracing.traced(route.path, caller, message, reply) : reply
        let size = message.byteCount
        if let refusal = refusal(ofSize: size) ?? learners.refusal(route.path, message, caller)
            ?? refusal(of: caller, route.path, bytes: size)
        {
            return member.respond(reply, .failure(refusal))
        }
        guard route.isWaiting else { return route.serve(caller, message, reply) }
        guard !isDraining else { return member.respond(reply, .failure(EtcdError.stopped)) }
        var caller = caller
        caller.lifetime = beginLongCall(caller)
        waiting.append(WeakLifetime(value: caller.lifetime))
        route.serve(caller, message, reply)
    }

    /// Drains the server. Waiting calls end first, while this member can still take their keys out of the queue.
    package func drain(_ done: @escaping () -> Void) {
        isDraining = true
        let open = exchange(&waiting, with: []).compactMap(\.value).filter(\.isOpen)
        for lifetime in open { lifetime.cancel(EtcdError.stopped) }
        server.drain { [self] in if open.isEmpty { done() } else { afterProposals(done) } }
    }

    private func afterProposals(_ done: @escaping () -> Void) {
        guard member.proposals.count > 0 else { return done() }
        member.loop.schedule(after: 10_000_000) { [self] in afterProposals(done) }
    }

    // MARK: Streams

    /// A refused stream is finished before this returns.
    package func open(_ path: String, _ caller: Caller, _ outlet: any StreamOutlet) -> any StreamHandler {
        guard let open = methods.streams[path] else { unreachable("no service for \(path)") }
        let lifetime = beginLongCall(caller)
        let stream = PipelineStream(outlet, lifetime, messageBytesMax: server.limits.messageBytesMax)
        guard lifetime.isOpen else { return stream }
        if let refusal = learners.refuses(stream: path) ? learners.refusal : refusal(of: caller, path, isStream: true) {
            lifetime.cancel(refusal)
            return stream
        }
        let service = open(caller, stream)
        stream.attach(service, trace: tracing.traced(service, path, caller))
        return stream
    }

    // MARK: Checks

    /// The error for a caller that the service is sure to refuse, so that a transport need not read a long message first.
    package func refusalBeforeMessage(_ path: String?, _ caller: Caller) -> GRPCStatus? {
        guard path != RPC.Auth.authenticate.path, path != RPC.Auth.authStatus.path else { return nil }
        if waiters.isBehindToken(of: caller, isLongCall: false) { return nil }
        do throws(GRPCStatus) { try member.state.auth.checkUser(try member.state.identify(caller)) } catch {
            // The user may be newer than this member's state.
            return error == EtcdError.permissionDenied ? nil : error
        }
        return nil
    }

    @inline(__always)
    private func refusal(ofSize bytes: Int) -> GRPCStatus? {
        bytes > server.limits.messageBytesMax ? EtcdError.messageTooLarge(bytes, limit: server.limits.messageBytesMax) : nil
    }

    @inline(__always)
    private func refusal(of caller: Caller, _ path: String, bytes: Int = 0, isStream: Bool = false) -> GRPCStatus? {
        // The clients of a leader that has exited reconnect during the failover, and Go's client would end their watches for good.
        if caller.requiresLeader, !member.hasLeader, !(isStream && member.peers.isFailingOver) { return EtcdError.noLeader }
        return limiter.isEnabled ? limiter.overLimit(caller, path: path, requestBytes: bytes) : nil
    }

    /// Returns the lifetime of a call that may last for as long as its client stays.
    private func beginLongCall(_ caller: Caller) -> CallLifetime {
        let lifetime = caller.lifetime ?? makeLifetime(of: caller.call)
        if let call = caller.call { server.endWithInput(call) }
        if caller.requiresLeader { requiringLeader.append(WeakLifetime(value: lifetime)) }
        return lifetime
    }

    private func scheduleLeaderCheck() {
        member.loop.schedule(after: member.settings.electionTimeout) { [weakSelf] in weakSelf.owner?.checkLeader() }
    }

    private func checkLeader() {
        guard !member.isStopped else { return }
        leaderlessChecks = member.hasLeader ? 0 : leaderlessChecks + 1
        requiringLeader.removeAll { $0.value?.isOpen != true }
        waiting.removeAll { $0.value?.isOpen != true }
        if leaderlessChecks >= Self.leaderlessChecksMax {
            for lifetime in exchange(&requiringLeader, with: []) { lifetime.value?.cancel(EtcdError.noLeader) }
        }
        scheduleLeaderCheck()
    }
}

/// Stands between a stream's transport and its service, so that both learn of its end, from any cause.
private final class PipelineStream: StreamHandler, StreamOutlet {
    private let outlet: any StreamOutlet
    private let lifetime: CallLifetime
    private let messageBytesMax: Int
    /// The service refers to this object. The end of the stream breaks that cycle.
    private var service: (any StreamHandler)?
    private var trace: TracedStream?

    init(_ outlet: any StreamOutlet, _ lifetime: CallLifetime, messageBytesMax: Int) {
        self.outlet = outlet
        self.lifetime = lifetime
        self.messageBytesMax = messageBytesMax
        lifetime.whenCancelled { [self] status in
            service?.cancelled()
            end(status)
        }
    }

    func attach(_ service: any StreamHandler, trace: TracedStream?) {
        // The service may have finished the stream while opening it.
        guard lifetime.isOpen else { return }
        self.service = trace ?? service
        self.trace = trace
    }

    private func end(_ status: GRPCStatus) {
        trace.take()?.ended(status)
        service = nil
        outlet.finish(status)
    }

    // MARK: From the transport

    func message(_ message: RawSpan) {
        guard message.byteCount <= messageBytesMax else {
            return lifetime.cancel(EtcdError.messageTooLarge(message.byteCount, limit: messageBytesMax))
        }
        service?.message(message)
    }

    func halfClosed() { service?.halfClosed() }
    func writable() { service?.writable() }
    func cancelled() { lifetime.cancel(EtcdError.contextCanceled) }

    // MARK: From the service

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var chunkBytes: Int { outlet.chunkBytes }

    func send(_ encode: (inout Bytes) -> Void) -> Int? { outlet.send(encode) }
    func begin(rest: Int, _ encode: (inout Bytes) -> Void) { outlet.begin(rest: rest, encode) }
    func sendRemainder(_ part: RawSpan) { outlet.sendRemainder(part) }
    func notifyWritable() { outlet.notifyWritable() }
    func finish(_ status: GRPCStatus) { if lifetime.finish() { end(status) } }
}
