// A WebSocket at the gateway. `GET /v3/...` with an upgrade acts like a POST to that path whose body and response last as long as the
// connection. Each message from the client holds one or several request objects; each line of the response is a text message. This
// serves clients that cannot read a response while still writing the request, mainly browsers.
//
//     handshake -> open --messages--> service, replies --> close 1000
//                    |--- what breaks the protocol ------> close 1002, 1007, 1009
//                    |--- the client leaves -------------> cancelled
//
// Memory use is bounded by one message of the size of a request body, and by what the connection stores for a slow peer.

import API
import GRPC
import HTTP1
import JSON
import Primitives
import Protobuf
import Replica
import Transport

final class GatewayWebSocket: HTTPBodyReceiver, GatewayResponseWriter {
    private let gateway: JSONGateway
    private let api: ClientAPI
    private let request: GatewayCall
    private let isStream: Bool
    private var parser: WebSocketParser
    private var stream: GatewayStream?
    private var hasReceivedRequest = false
    /// Whether a fragmented WebSocket message is in progress, so that the next frame is a continuation.
    private var isInMessage = false
    private var isOver = false
    /// The number of messages being parsed on the background thread. Later messages must not overtake them.
    private var beingRead = 0

    private init(_ gateway: JSONGateway, _ api: ClientAPI, _ request: GatewayCall, isStream: Bool) {
        self.gateway = gateway
        self.api = api
        self.request = request
        self.isStream = isStream
        parser = WebSocketParser(messageBytesMax: api.server.limits.bodyBytesMax)
    }

    private var call: ServerCall { request.serverCall }
    private var method: MethodDescriptor { request.method }

    // MARK: The handshake

    static func isUpgradeRequest(_ request: HTTPRequest) -> Bool {
        func has(_ name: String, _ token: String) -> Bool { list(request, name).contains { $0.lowercased() == token } }
        return !request.isHTTP10 && has("connection", "upgrade") && has("upgrade", "websocket")
    }

    /// Why the handshake must be refused; nil when it is fine.
    static func refusal(_ request: HTTPRequest) -> PlainHTTPResponse? {
        func refused(_ status: Int, _ text: String) -> PlainHTTPResponse {
            var response = PlainHTTPResponse.text(status, text)
            response.headers.append(("Sec-WebSocket-Version", WebSocket.version))
            return response
        }
        guard request.method == "GET" else { return refused(405, "Method Not Allowed\n") }
        guard request.header("sec-websocket-version") == WebSocket.version,
            let key = request.header("sec-websocket-key"), WebSocket.isKey(key), request.body.isEmpty
        else { return refused(400, "Bad Request\n") }
        return nil
    }

    /// Browsers do not let a page set other WebSocket headers, so a token may be passed as a subprotocol: `Bearer, TOKEN`.
    static func withToken(_ request: HTTPRequest) -> HTTPRequest {
        var request = request
        if let token = subprotocolToken(request) {
            request.headers.removeAll { $0.name == "authorization" }
            request.headers.append(("authorization", "Bearer " + token))
        }
        return request
    }

    private static func subprotocolToken(_ request: HTTPRequest) -> String? {
        let offered = list(request, "sec-websocket-protocol")
        return offered.count >= 2 && offered[0] == "Bearer" ? offered[1] : nil
    }

    /// The comma-separated items of a header field, without blanks.
    private static func list(_ request: HTTPRequest, _ name: String) -> [String] {
        let values = request.headers.filter { $0.name == name }.flatMap { $0.value.split(separator: ",") }
        return values.map { value in
            let start = value.drop { $0 == " " || $0 == "\t" }
            return String(start.reversed().drop { $0 == " " || $0 == "\t" }.reversed())
        }
    }

    private static func upgrade(_ request: HTTPRequest) -> [(name: String, value: String)] {
        var headers = [
            (name: "Upgrade", value: "websocket"), (name: "Connection", value: "Upgrade"),
            (name: "Sec-WebSocket-Accept", value: WebSocket.accept(request.header("sec-websocket-key") ?? "")),
        ]
        if subprotocolToken(request) != nil { headers.append(("Sec-WebSocket-Protocol", "Bearer")) }
        return headers
    }

    /// Completes the handshake and takes over the connection. `refusal` must have returned nil for `request`.
    static func open(_ gateway: JSONGateway, _ api: ClientAPI, _ request: HTTPRequest, _ call: GatewayCall, isStream: Bool) {
        api.server.upgrade(call.serverCall, headers: upgrade(request), GatewayWebSocket(gateway, api, call, isStream: isStream))
    }

    /// Upgrades a request for an unknown path, sends "Not Found" over the WebSocket and closes it, as etcd does.
    static func openNotFound(_ api: ClientAPI, _ request: HTTPRequest, _ call: ServerCall) {
        let nobody = DiscardingReceiver()
        api.server.upgrade(call, headers: upgrade(request), nobody)
        var bytes: Bytes = []
        WebSocket.append(.text, Bytes("Not Found".utf8), to: &bytes)
        WebSocket.appendClose(1000, "", to: &bytes)
        _ = api.server.sendUpgraded(call, bytes)
        api.server.endUpgraded(call)
    }

    private final class DiscardingReceiver: HTTPBodyReceiver {
        func received(_ bytes: RawSpan) {}
        func ended() {}
        func failed() {}
    }

    // MARK: Receiving

    func received(_ bytes: RawSpan) {
        var at = 0
        var isNew = false
        do throws(WebSocketError) {
            while !isOver, let event = try parser.next(bytes, &at) {
                switch event {
                case .message(let message, _):
                    isNew = true
                    handle(message)
                case .ping(let payload): send(.pong, payload)
                case .pong: break
                case .close(let code): close(code ?? 1000, "")
                }
            }
            if !isOver && !api.server.hold(call, parser.heldBytes, isNew: isNew) {
                close(1013, "too many incomplete messages are buffered")
            }
        } catch { close(error.closeCode, error.description) }
    }

    private func handle(_ message: Bytes) {
        guard isStream else {
            // A unary method takes a single request. Further messages are ignored.
            if hasReceivedRequest { return }
            hasReceivedRequest = true
            gateway.unary(message, request) { [weak self] text, isLast in
                guard let self, part(text, isLast: isLast) != nil else { return false }
                if isLast { close(1000, "") }
                return true
            } _: { [weak self] _, _, body in
                guard let self, !isOver else { return }
                _ = line(body)
                close(1000, "")
            }
            return
        }
        beingRead += 1
        let isTaken = gateway.codec.read(message, as: method.request, gateway.gatewayVersion.rules, all: true, behind: beingRead > 1) {
            [weak self] read in
            guard let self else { return }
            beingRead -= 1
            for message in read.messages where !isOver { dispatch(message) }
            if let failure = read.failure, !isOver { refuse(failure) }
        }
        if !isTaken { close(1013, GatewayCodec.queueFullError.message) }
    }

    private func refuse(_ failure: JSONError) {
        if stream != nil { return request.lifetime.cancel(GRPCStatus(.invalidArgument, "\(failure)")) }
        _ = line(gateway.gatewayVersion.error(GRPCStatus(.unknown, "\(failure)")).body)
        close(1000, "")
    }

    private func dispatch(_ message: Bytes) {
        if stream == nil {
            let stream = GatewayStream(api, request, gateway.gatewayVersion, sink: self)
            self.stream = stream
            stream.open()
        }
        // A method whose client does not stream takes only the first message.
        if hasReceivedRequest && !method.clientStreams { return }
        hasReceivedRequest = true
        stream?.receive(message)
        if !method.clientStreams { stream?.halfClosed() }
    }

    // MARK: Sending

    private func send(_ opcode: WebSocket.Opcode, _ payload: Bytes) {
        var bytes: Bytes = []
        WebSocket.append(opcode, payload, to: &bytes)
        _ = api.server.sendUpgraded(call, bytes)
    }

    func start(_ status: Int) {}

    func part(_ text: Bytes, isLast: Bool) -> Int? {
        guard !isOver else { return nil }
        var bytes: Bytes = []
        bytes.reserveCapacity(text.count + 10)
        WebSocket.append(isInMessage ? .continuation : .text, text, isFinal: isLast, to: &bytes)
        isInMessage = !isLast
        return api.server.sendUpgraded(call, bytes)
    }

    func end() { close(1000, "") }

    private func close(_ code: UInt16, _ reason: String) {
        guard !isOver else { return }
        failed()
        var bytes: Bytes = []
        WebSocket.appendClose(code, reason, to: &bytes)
        _ = api.server.sendUpgraded(call, bytes)
        api.server.endUpgraded(call)
    }

    // MARK: Closing

    /// Called when the server is about to stop.
    func ended() { close(1001, "the server is shutting down") }

    /// Called when the connection is gone.
    func failed() {
        isOver = true
        request.lifetime.cancel(EtcdError.contextCanceled)
        stream = nil
    }
}
