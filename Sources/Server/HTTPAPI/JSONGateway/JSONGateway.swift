// The JSON gateway. It converts a JSON request to the protobuf message of a gRPC method, passes it to `CallPipeline`, and converts
// the response to JSON. Message descriptors drive the conversion; no code here knows a particular method.

import API
import GRPC
import HTTP1
import JSON
import Primitives
import Protobuf
import Replica
import Transport

package final class JSONGateway {
    // Unowned: the server's router leads here, and the API owns the server.
    private unowned let api: ClientAPI
    private unowned let server: HTTPServer
    private let methods: [String: MethodDescriptor]
    private let lineBudget = GatewayLineBudget()
    let codec: GatewayCodec
    /// Whether to reject client certificates with a common name while authentication is enabled, because the gateway would ignore that
    /// name. Set when client certificates are required.
    package var refusesNamedCertificates = false
    /// Called for each request that is refused for that reason while authentication is on.
    package var observeNamedCertificate: (_ commonName: String) -> Void = { _ in }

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
        guard length ?? (request.method == "POST" ? .max : 0) > GatewayCodec.inlineBytesMax, JSONGateway.isGatewayPath(request.path)
        else { return nil }
        return api.pipeline.refusalBeforeMessage(GatewayRoute.find(path: request.path)?.method, Caller(request))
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
        if refusesNamedCertificates, let name = peer.commonName, !name.isEmpty {
            observeNamedCertificate(name)
            let refusal = "CommonName of client sending a request against gateway will be ignored and not used as expected\n"
            if api.state.auth.isEnabled { return respond(call, .text(400, refusal), common) }
        }
        var timeout: UInt64?
        if let text = request.header("grpc-timeout") {
            guard let nanoseconds = GRPCTimeout.parse(Array(text.utf8)) else {
                return fail(call, GRPCTimeout.malformedAtGateway(text), common)
            }
            if nanoseconds > 0 { timeout = UInt64(nanoseconds) }
        }
        let caller = Caller(isSocket ? GatewayWebSocket.withToken(request) : request)
        let gatewayCall = GatewayCall(method, call, caller, api.pipeline.makeLifetime(of: call, timeout: timeout))
        if isSocket { return GatewayWebSocket.open(self, api, request, gatewayCall, isStream: route.kind == .stream) }
        switch route.kind {
        case .unary:
            unary(request.body, gatewayCall, large: chunks(call, common)) { [unowned self] status, headers, body in
                server.respond(call, status: status, headers: common + headers, body: body)
            }
        case .stream:
            let stream = GatewayStream(api, gatewayCall, gatewayVersion, sink: GatewayHTTPResponseWriter(server, call, common, lineBudget))
            stream.start(request.body, codec) { [unowned self] failure in
                let (headers, body) = gatewayVersion.error(failure)
                server.respond(call, status: 500, headers: common + headers, body: body)
            }
        }
    }

    /// Calls a unary method. `response` receives the status, headers and body once. A large response goes to `large` instead.
    func unary(
        _ body: Bytes, _ call: GatewayCall, large: @escaping GatewayChunkedResponse.ChunkSender,
        _ response: @escaping (Int, [(name: String, value: String)], Bytes) -> Void
    ) {
        func refuse(_ status: GRPCStatus) {
            call.lifetime.finish()
            fail(status, response)
        }
        let isTaken = codec.read(body, as: call.method.request, gatewayVersion.rules, all: false) { [weak self] read in
            if let failure = read.failure { return refuse(GRPCStatus(.invalidArgument, "\(failure)")) }
            if let message = read.messages.first { self?.invoke(message, call, large, response) }
        }
        if !isTaken { refuse(GatewayCodec.queueFullError) }
    }

    private func invoke(
        _ message: Bytes, _ call: GatewayCall, _ large: @escaping GatewayChunkedResponse.ChunkSender,
        _ response: @escaping (Int, [(name: String, value: String)], Bytes) -> Void
    ) {
        let count = GatewayCallMetrics(api, call.method, call.serverCall)
        count.received(message.count)
        var isChunked = false
        let respond = { [weak self] (result: Result<Bytes, GRPCStatus>) in
            switch result {
            case .failure(let status):
                count.ended(status.code)
                self?.fail(status, response)
            case .success(let message):
                count.sent(message.count)
                count.ended(.ok)
                self?.codec.write(message, as: call.method.response) { response(200, JSONGateway.successHeaders, $0) }
            }
        }
        call.lifetime.whenCancelled { if !isChunked { respond(.failure($0)) } }
        let reply = ChunkedReply {
            if call.lifetime.finish() { respond($0) }
        } rest: { [weak self] beginning, rest in
            guard let self, call.lifetime.isOpen else { return }
            isChunked = true
            GatewayChunkedResponse(api, call, rest, count, large).start(beginning)
        }
        api.pipeline.call(call.method.path, call.caller, message.rawSpan, Reply.chunks(reply).bound(to: call.caller))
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

/// One request to the gateway, over HTTP or a WebSocket.
struct GatewayCall {
    let method: MethodDescriptor
    let serverCall: ServerCall
    let lifetime: CallLifetime
    private(set) var caller: Caller

    init(_ method: MethodDescriptor, _ call: ServerCall, _ caller: Caller, _ lifetime: CallLifetime) {
        self.method = method
        serverCall = call
        self.lifetime = lifetime
        self.caller = caller
        self.caller.call = call
        self.caller.lifetime = lifetime
    }
}

extension Caller {
    /// The caller of a request through the gateway. Metadata has a prefix there, which two standard headers do not need.
    init(_ request: HTTPRequest) {
        self.init(isTraced: true) { key in
            let name = key.description
            let isStandard = name == "authorization" || name == Tracer.header
            return ((isStandard ? request.header(name) : nil) ?? request.header("grpc-metadata-" + name)).map { Bytes($0.utf8) }
        }
        isGateway = true
    }
}
