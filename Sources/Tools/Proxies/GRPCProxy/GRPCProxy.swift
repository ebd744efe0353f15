// A gRPC proxy: one address in front of a cluster. Unlike the TCP proxy, it decodes calls. The calls of many clients share a few
// connections, are balanced across the healthy members, and are retried on another member where that is safe. MemberList responses list the
// proxies, so that clients that refresh their endpoints keep using them.
//
// One loop handles both sides: a call goes to the pool, and its response back to the connection it came from, without another thread
// in between. Everything here belongs to the loop's thread.

import CoveyClient
import GRPC
import Linux
import Primitives
import Protobuf
import Transport

final class GRPCProxy {
    let server: HTTPServer
    let pool: ConnectionPool
    let namespace: ProxyNamespace?
    private var lastID: UInt64 = 0

    init(_ server: HTTPServer, _ pool: ConnectionPool, namespace: ProxyNamespace?) {
        self.server = server
        self.pool = pool
        self.namespace = namespace
    }

    func nextID() -> UInt64 {
        lastID += 1
        return lastID
    }

    /// Registers a forwarding handler for every etcd method. If `members` is given, it serves MemberList instead of the cluster.
    func register(_ router: GRPCRouter, members: ((_ call: ServerCall) -> Void)?) {
        for method in RPC.all where !method.path.hasPrefix("/covey.") {
            if namespace != nil, !ProxyNamespace.allowedMethods.contains(method.path) {
                router.unary(method.path) { [unowned self] context, _ in server.finish(context.call, ProxyNamespace.refusal(method.path)) }
            } else if method.path == RPC.Cluster.memberList.path, let members {
                router.unary(method.path) { context, _ in members(context.call) }
            } else if method.clientStreams || method.serverStreams {
                router.stream(method.path) { [unowned self] context in ProxiedStream(self, context, method) }
            } else {
                router.unary(method.path) { [unowned self] context, message in
                    forward(context, message, method)
                }
            }
        }
    }

    private func forward(_ context: CallContext, _ message: RawSpan, _ method: MethodDescriptor) {
        do throws(WireError) {
            let rewritten = try namespace?.request(method.path, message)
            var request = request(context, method)
            request.message = Self.framed(message, instead: rewritten)
            let passage = ProxiedUnaryCall(self, context.call, method, request, isSafe: Self.isSafe(method, message))
            guard let namespace else { return passage.begin() }
            switch method.path {
            case RPC.Maintenance.alarm.path:
                guard try AlarmRequest(decoding: message).action == .get else {
                    return server.finish(context.call, ProxyNamespace.refusal("changing an alarm"))
                }
                passage.begin()
            case RPC.Lease.leaseRevoke.path:
                begin(passage, ifLease: try LeaseRevokeRequest(decoding: message).id, isInside: namespace, context)
            default: passage.begin()
            }
        } catch {
            server.finish(context.call, GRPCStatus(.internal, "grpc: error unmarshalling request: \(error)"))
        }
    }

    /// Starts the call only if the lease's keys are inside the namespace. Lease IDs are global and a revocation deletes all attached keys,
    /// so the keys are first looked up with the caller's credentials.
    private func begin(_ passage: ProxiedUnaryCall, ifLease id: Int64, isInside namespace: ProxyNamespace, _ context: CallContext) {
        var lookup = request(context, RPC.Lease.leaseTimeToLive)
        lookup.message = Self.framed(LeaseTimeToLiveRequest(id: id, keys: true))
        if context.deadline == 0 { lookup.deadline = .after(.seconds(10)) }
        let call = context.call
        let check = SingleResponseSink { [unowned self] result in
            do throws(GRPCStatus) {
                let bytes = try result.get()
                guard let lease = try? LeaseTimeToLiveResponse(decoding: bytes.rawSpan) else {
                    throw GRPCStatus(.internal, "the member's response to LeaseTimeToLive cannot be decoded")
                }
                guard lease.keys.allSatisfy({ $0.starts(with: namespace.prefix) }) else {
                    throw ProxyNamespace.refusal("revoking this lease")
                }
                passage.begin()
            } catch { server.finish(call, error) }
        }
        pool.submit(nextID(), lookup, check)
    }

    /// Sends a request that originates in the proxy to a member, and calls `done` once with the result.
    func call(
        _ method: MethodDescriptor, _ message: some WireMessage, seconds: Int, _ done: @escaping (Result<[UInt8], GRPCStatus>) -> Void
    ) {
        var request = CallRequest(path: method.path, message: Self.framed(message))
        request.deadline = .after(.seconds(seconds))
        pool.submit(nextID(), request, SingleResponseSink(done))
    }

    func request(_ context: CallContext, _ method: MethodDescriptor) -> CallRequest {
        var request = CallRequest(path: method.path)
        if context.deadline != 0 { request.deadline = Deadline(nanoseconds: context.deadline) }
        if !context.hasNoMetadata {
            // Drop the transport-level headers of the incoming connection. The outgoing connection sets its own.
            request.metadata = context.allMetadata.filter { field in
                !field.name.hasPrefix("grpc-") && !["content-type", "te", "user-agent", "host", "connection"].contains(field.name)
            }
        }
        return request
    }

    static func framed(_ message: some WireMessage) -> [UInt8] {
        let bytes = message.encoded()
        return framed(bytes.rawSpan)
    }

    /// Adds the gRPC frame header. `instead`, if given, is the message with namespaced keys, and replaces `message`.
    static func framed(_ message: RawSpan, instead: [UInt8]? = nil) -> [UInt8] {
        if let instead { return framed(instead.rawSpan) }
        var bytes: [UInt8] = []
        bytes.reserveCapacity(message.byteCount + GRPCFraming.headerSize)
        let start = GRPCFraming.reserveHeader(in: &bytes)
        bytes.append(message)
        GRPCFraming.setLength(headerAt: start, in: &bytes)
        return bytes
    }

    /// Whether the request is idempotent, and so may be retried. A malformed one is not; the member reports the decoding error.
    private static func isSafe(_ method: MethodDescriptor, _ message: RawSpan) -> Bool {
        switch method.path {
        case RPC.KV.txn.path: (try? TxnRequest(decoding: message)).map { RetryPolicy.isSafe(method, $0) } ?? false
        case RPC.Maintenance.alarm.path: (try? AlarmRequest(decoding: message)).map { RetryPolicy.isSafe(method, $0) } ?? false
        default: RetryPolicy.isSafe(method, RangeRequest())
        }
    }
}

private final class SingleResponseSink: CallResponseSink {
    private let done: (Result<[UInt8], GRPCStatus>) -> Void
    private var response: [UInt8]?

    init(_ done: @escaping (Result<[UInt8], GRPCStatus>) -> Void) { self.done = done }

    func message(_ bytes: RawSpan, of call: PendingCall) { response = [UInt8](bytes) }
    func sendQueueChanged(_ bytes: Int) {}

    func ended(_ result: CallResult) {
        guard result.status.isOK else { return done(.failure(result.status)) }
        done(response.map { .success($0) } ?? .failure(GRPCStatus(.internal, "no response message")))
    }
}
