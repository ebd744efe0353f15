// The JSON gateway. It converts a JSON request to the protobuf message of a gRPC method, calls the same handler as gRPC does, and converts
// the response to JSON. Message descriptors drive the conversion; no code here knows a particular method.

import API
import GRPC
import HTTP1
import JSON
import Linux
import Primitives
import Protobuf
import Replica
import Transport

package final class JSONGateway {
    // Unowned: the server's router leads here, and the API owns the server.
    private unowned let api: ClientAPI
    private unowned let server: HTTPServer
    private let methods: [String: MethodDescriptor]
    let codec: GatewayCodec
    /// Whether to reject client certificates with a common name while authentication is enabled, because the gateway would ignore that
    /// name. Set when client certificates are required.
    package var refusesNamedCertificates = false

    package init(_ api: ClientAPI) {
        self.api = api
        server = api.server
        codec = GatewayCodec(api.member.loop)
        methods = Dictionary(uniqueKeysWithValues: RPC.all.map { ($0.path, $0) })
    }

    /// Computed each time, because the compatibility version may change while the member runs.
    var gatewayVersion: GatewayVersion { GatewayVersion(api.member.compatibilityVersion) }

    static func isGatewayPath(_ path: String) -> Bool { path.hasPrefix("/v3/") || path.hasPrefix("/v3beta/") }

    /// The error for rejecting a request from its headers alone, or nil. With authentication on, a long body, or one of unknown length, is
    /// not read unless the caller has valid credentials. For short bodies, the service returns the same error.
    func rejectionBeforeBody(_ request: HTTPRequest) -> GRPCStatus? {
        let length = request.header("content-length").flatMap { Int($0) }
        guard length ?? (request.method == "POST" ? .max : 0) > GatewayCodec.inlineBytesMax, JSONGateway.isGatewayPath(request.path),
            GatewayRoute.find(path: request.path)?.method != "/etcdserverpb.Auth/Authenticate"
        else { return nil }
        do throws(GRPCStatus) { try api.state.auth.checkUser(try api.state.identify(Caller(request))) } catch { return error }
        return nil
    }

    /// Serves a request below `/v3/`.
    func serve(_ request: HTTPRequest, _ call: ServerCall, _ peer: PeerIdentity, _ common: [(name: String, value: String)]) {
        let isSocket = GatewayWebSocket.isUpgradeRequest(request)
        if isSocket {
            if let refusal = GatewayWebSocket.refusal(request) { return respond(call, refusal, common) }
            // Browsers open sockets without a preflight request, so foreign origins must be rejected here.
            if common.isEmpty, request.header("origin") != nil { return respond(call, .text(403, "Forbidden\n"), common) }
        }
        guard let route = GatewayRoute.find(path: request.path), let method = methods[route.method] else {
            if isSocket { return GatewayWebSocket.openNotFound(api, request, call) }
            return respond(call, gatewayVersion.notFound, common)
        }
        guard isSocket || request.method == "POST" else {
            return respond(call, gatewayVersion.methodNotAllowed, common)
        }
        if refusesNamedCertificates, let name = peer.commonName, !name.isEmpty, api.state.auth.isEnabled {
            return respond(
                call,
                .text(
                    400,
                    "CommonName of client sending a request against gateway will be ignored and not used as expected\n"),
                common)
        }
        var deadline: UInt64 = 0
        if let timeout = request.header("grpc-timeout") {
            guard let nanoseconds = GRPCTimeout.parse(Array(timeout.utf8)) else {
                return fail(call, GRPCTimeout.malformedAtGateway(timeout), common)
            }
            deadline = UInt64(nanoseconds)
        }
        if isSocket {
            var caller = Caller(GatewayWebSocket.withToken(request))
            caller.call = call
            return GatewayWebSocket.open(self, api, request, call, caller, deadline, method, isStream: route.kind == .stream)
        }
        var caller = Caller(request)
        caller.call = call
        switch route.kind {
        case .unary:
            unary(request.body, method, caller, call, deadline, large: chunks(call, common)) { [unowned self] status, headers, body in
                server.respond(call, status: status, headers: common + headers, body: body)
            }
        case .stream:
            let sink = GatewayHTTPResponseWriter(server, call, common)
            let stream = GatewayStream(api, method, call, gatewayVersion, sink: sink)
            stream.start(request.body, codec, caller, deadline) { [unowned self] failure in
                let (headers, body) = gatewayVersion.error(failure)
                server.respond(call, status: 500, headers: common + headers, body: body)
            }
        }
    }

    /// Calls a unary method. `response` receives the status, headers and body once, or never if the client has disconnected. A large
    /// response goes to `large` instead.
    func unary(
        _ body: Bytes, _ method: MethodDescriptor, _ caller: Caller, _ call: ServerCall, _ deadline: UInt64,
        large: @escaping GatewayChunkedResponse.ChunkSender,
        _ response: @escaping (Int, [(name: String, value: String)], Bytes) -> Void
    ) {
        func fail(_ status: GRPCStatus) { self.fail(status, response) }
        let isTaken = codec.read(body, as: method.request, gatewayVersion.rules, all: false) { [weak self] read in
            if let failure = read.failure { return fail(GRPCStatus(.invalidArgument, "\(failure)")) }
            guard let self, let message = read.messages.first, server.isOpen(call) else { return }
            guard message.count <= server.limits.messageBytesMax else {
                return fail(EtcdError.messageTooLarge(message.count, limit: server.limits.messageBytesMax))
            }
            invoke(message, method, caller, call, deadline, large, response)
        }
        if !isTaken { fail(GatewayCodec.queueFullError) }
    }

    private func invoke(
        _ message: Bytes, _ method: MethodDescriptor, _ caller: Caller, _ call: ServerCall, _ deadline: UInt64,
        _ large: @escaping GatewayChunkedResponse.ChunkSender,
        _ response: @escaping (Int, [(name: String, value: String)], Bytes) -> Void
    ) {
        func fail(_ status: GRPCStatus) { self.fail(status, response) }
        guard let serve = api.methods.unary[method.path] else { unreachable("no service for \(method.path)") }
        if let refusal = api.learners.refusal(method.path, message.rawSpan) ?? api.limiter.overLimit(caller, call) { return fail(refusal) }
        let started = Linux.Clock.monotonic()
        let pending = PendingResponse()
        let count = GatewayCallMetrics(api, method, call)
        count.received(message.count)
        if deadline > 0 {
            pending.timer = api.member.loop.schedule(after: deadline) { [weak self] in
                guard self != nil, !pending.isDone else { return }
                pending.isDone = true
                count.ended(.deadlineExceeded)
                fail(EtcdError.contextDeadlineExceeded)
            }
        }
        let takeResponse = { [weak self] (result: Result<Bytes, GRPCStatus>) in
            guard let self, !pending.isDone else { return }
            pending.isDone = true
            if let timer = pending.timer { api.member.loop.cancel(timer) }
            if deadline > 0, Linux.Clock.monotonic() - started > deadline {
                count.ended(.deadlineExceeded)
                return fail(EtcdError.contextDeadlineExceeded)
            }
            switch result {
            case .failure(let status):
                count.ended(status.code)
                fail(status)
            case .success(let message):
                count.sent(message.count)
                count.ended(.ok)
                codec.write(message, as: method.response) { response(200, JSONGateway.successHeaders, $0) }
            }
        }
        let taker = ChunkedReply(takeResponse) { [weak self] beginning, rest in
            guard let self, !pending.isDone else { return }
            pending.isDone = true
            if let timer = pending.timer { api.member.loop.cancel(timer) }
            GatewayChunkedResponse(api, call, method.response, rest, count, until: deadline > 0 ? started + deadline : .max, large).start(
                beginning)
        }
        serve(caller, message.rawSpan, api.tracing.traced(method.path, caller, message.rawSpan, .chunks(taker)))
    }

    /// Returns a function that sends text as the chunks of an HTTP response.
    private func chunks(_ call: ServerCall, _ common: [(name: String, value: String)]) -> GatewayChunkedResponse.ChunkSender {
        var hasHead = false
        return { [unowned server] text, isLast in
            if !hasHead { server.startChunks(call, status: 200, headers: common + JSONGateway.successHeaders) }
            hasHead = true
            guard server.sendChunk(call, text) != nil else { return false }
            if isLast { server.endChunks(call) }
            return true
        }
    }

    private static let successHeaders = [
        (name: "Content-Type", value: "application/json"), (name: "Grpc-Metadata-Content-Type", value: "application/grpc"),
    ]

    private final class PendingResponse {
        var isDone = false
        var timer: TimerID?
    }

    static func json(_ message: Bytes, _ descriptor: MessageDescriptor) -> Bytes {
        var writer = JSONWriter(escapesHTML: true)
        do throws(WireError) {
            try writer.message(message.rawSpan, as: descriptor, style: .gateway)
        } catch { unreachable("\(descriptor.name) reads what a service wrote: \(error)") }
        return writer.bytes
    }

    func fail(_ call: ServerCall, _ status: GRPCStatus, _ common: [(name: String, value: String)]) {
        fail(status) { server.respond(call, status: $0, headers: common + $1, body: $2) }
    }

    private func fail(_ status: GRPCStatus, _ response: (Int, [(name: String, value: String)], Bytes) -> Void) {
        let (headers, body) = gatewayVersion.error(status)
        response(status.code.httpStatus(), headers, body)
    }

    private func respond(_ call: ServerCall, _ response: PlainHTTPResponse, _ common: [(name: String, value: String)]) {
        server.respond(
            call, status: response.status, headers: common + response.headers, body: Bytes(response.body.utf8))
    }
}

extension Caller {
    /// The caller of a request through the gateway.
    init(_ request: HTTPRequest) {
        self.init()
        isGateway = true
        let token = request.header("grpc-metadata-token") ?? request.header("authorization")
        self.token = token.map { Caller.withoutBearer(Bytes($0.utf8)) }
        requiresLeader = request.header("grpc-metadata-hasleader") == "true"
        traceParent = request.header(Tracer.header).map { Bytes($0.utf8) }
    }
}
