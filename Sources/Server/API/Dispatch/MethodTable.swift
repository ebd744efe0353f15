// The RPC handlers by method path. Clients reach them through `CallPipeline`. A unary handler is a function of (caller, message, reply);
// a streaming method creates a `StreamHandler` for each call.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

package final class MethodTable {
    package typealias UnaryHandler = (Caller, RawSpan, Reply) -> Void
    package typealias StreamFactory = (Caller, any StreamOutlet) -> any StreamHandler

    private let member: Replica
    private let waiters: AppliedIndexWaiters
    package private(set) var unary: [String: UnaryHandler] = [:]
    package private(set) var streams: [String: StreamFactory] = [:]
    /// The unary methods that wait for other clients. Their callers always have a `CallLifetime`.
    var waiting: Set<String> = []

    init(member: Replica, waiters: AppliedIndexWaiters) {
        self.member = member
        self.waiters = waiters
    }

    private var state: StateMachine { member.state }

    /// Who may call a method. Checked first, before the request is decoded.
    enum RequiredRole { case anyone, user, compactor, administrator }

    /// The read consistency of a method; docs/spec/freshness.md lists it for every method.
    enum ReadConsistency {
        /// The state that this member has applied. For methods that go through the Raft log, and those that describe this member.
        case local
        /// A state that includes every write that any member acknowledged before the call arrived.
        case linearizable
    }

    /// The unary methods that only read or defragment this member's own store. All others wait until it has caught up once.
    private static let servedAlone = Set(
        [
            RPC.KV.range, RPC.Cluster.memberList, RPC.Maintenance.status, RPC.Maintenance.hash, RPC.Maintenance.hashKV,
            RPC.Maintenance.defragment, RPC.Changes.read,
        ].map(\.path) + ["/grpc.health.v1.Health/Check"])

    func add(_ method: String, _ serve: @escaping UnaryHandler) {
        invariant(unary[method] == nil, "\(method) is registered twice")
        unary[method] = { [unowned self] caller, message, reply in
            member.loop.assertOwner()
            // A member that has started without a quorum may still know users who were deleted while it was down.
            let mustCatchUp =
                !member.catchUp.hasBeenCurrent && !Self.servedAlone.contains(method)
                || caller.token != nil && waiters.isBehindToken(of: caller, isLongCall: caller.lifetime != nil && waiting.contains(method))
            guard mustCatchUp else { return serve(caller, message, reply) }
            // As in `Proposals`: a write must not outlast its client.
            if !member.hasLeader, let call = caller.call { member.responder.server?.endWithInput(call) }
            waiters.afterReadIndex(message, reply) { serve(caller, $0, reply) }
        }
    }

    func add(stream method: String, _ open: @escaping StreamFactory) {
        streams[method] = { [unowned self] caller, outlet in
            member.loop.assertOwner()
            guard waiters.isBehindToken(of: caller, isLongCall: true) else { return open(caller, outlet) }
            return TokenAwaitingStream(member, caller, outlet, open)
        }
    }

    /// Replaces a registered handler with a wrapper around it.
    func replace(_ method: String, _ serve: @escaping UnaryHandler) { unary[method] = serve }

    func replace(stream method: String, _ open: @escaping StreamFactory) { streams[method] = open }

    /// Registers a unary method that authorizes its caller itself, depending on the request.
    func add<Message: WireMessage>(
        _ method: String, _ type: Message.Type, _ serve: @escaping (Caller, Message, Reply) throws(GRPCStatus) -> Void
    ) {
        add(
            method,
            RegisteredMethod<Message>(admission: .anyone, freshness: .local) { caller, _, request, reply throws(GRPCStatus) in
                try serve(caller, request, reply)
            })
    }

    /// Registers a unary method that is restricted to the callers in `admission`. `serve` must have no effect when it throws, because it
    /// may be retried after this member has caught up (`AppliedIndexWaiters.failOrRetry`).
    func add<Message: WireMessage>(
        _ method: String, for admission: RequiredRole, _ type: Message.Type, freshness: ReadConsistency = .local,
        _ serve: @escaping (AuthIdentity, Message, Reply) throws(GRPCStatus) -> Void
    ) {
        add(
            method,
            RegisteredMethod<Message>(admission: admission, freshness: freshness) { _, identity, request, reply throws(GRPCStatus) in
                try serve(identity, request, reply)
            })
    }

    private func add<Message>(_ path: String, _ method: RegisteredMethod<Message>) {
        add(path) { [unowned self] caller, bytes, reply in call(method, caller, bytes, reply, isSettled: false) }
    }

    private struct RegisteredMethod<Message: WireMessage> {
        var admission: RequiredRole
        var freshness: ReadConsistency
        var serve: (Caller, AuthIdentity, Message, Reply) throws(GRPCStatus) -> Void
    }

    /// `isSettled`: this member has applied everything that was acknowledged before the call arrived.
    private func call<Message>(_ method: RegisteredMethod<Message>, _ caller: Caller, _ bytes: RawSpan, _ reply: Reply, isSettled: Bool) {
        let again = { [unowned self] (bytes: RawSpan) in call(method, caller, bytes, reply, isSettled: true) }
        do throws(GRPCStatus) {
            let identity = method.admission == .anyone ? .anonymous : try state.identify(caller)
            switch method.admission {
            case .anyone: break
            case .user: try state.auth.checkUser(identity)
            case .compactor: if !state.auth.isCompactor(identity) { try state.auth.checkAdmin(identity) }
            case .administrator: try state.auth.checkAdmin(identity)
            }
            let request = try decodeRequest(Message.self, bytes)
            try checkStrings(bytes, Message.descriptor)
            if method.freshness == .linearizable, !isSettled, !member.reads.areLocal { return waiters.afterReadIndex(bytes, reply, again) }
            try method.serve(caller, identity, request, reply)
        } catch { waiters.failOrRetry(error, bytes, reply, isSettled, again: again) }
    }

    /// etcd 3.7 crashes on a log entry with a string that is not UTF-8, and can be a member at any cluster version. It cannot be one where
    /// such a name exists already. Passwords never reach the log.
    private func checkStrings(_ message: RawSpan, _ descriptor: MessageDescriptor) throws(GRPCStatus) {
        var (reader, isValid) = (WireReader(message), true)
        do throws(WireError) {
            while isValid, let number = try reader.nextField() {
                guard let field = descriptor.field(number: number), case .string = field.kind, field.name != "password" else {
                    try reader.skip()
                    continue
                }
                var text: ByteString = ""
                try reader.read(&text)
                isValid = text.description.utf8.elementsEqual(text.bytes) || state.auth.hasUserOrRole(text)
            }
        } catch { throw EtcdError.undecodableRequest("\(error)") }
        guard isValid else { throw EtcdError.undecodableRequest("string field contains invalid UTF-8") }
    }
}
