// A stream method at the gateway. Each JSON object from the client is a message, and each response is a line. A sink carries the
// lines: an HTTP response in chunks, or a WebSocket.

import API
import GRPC
import HTTP1
import JSON
import Primitives
import Protobuf
import Replica
import Transport

protocol GatewayResponseWriter: AnyObject {
    /// Called before the first line with the HTTP status, which is 200 unless the stream failed immediately.
    func start(_ status: Int)
    /// Sends part of a line, without a line break. Returns the number of bytes queued for the client; nil if it has disconnected.
    func part(_ text: Bytes, isLast: Bool) -> Int?
    func end()
}

extension GatewayResponseWriter {
    func line(_ line: Bytes) -> Int? { part(line, isLast: true) }
}

/// Limits the memory of all lines that are being assembled.
final class GatewayLineBudget {
    var freeBytes = 64 << 20
}

/// Sends lines as the chunks of one HTTP response. As with etcd, a line is one chunk, because clients such as etcd3gw parse each chunk.
/// Only a line that exceeds `lineBytesMax` or the budget is split.
final class GatewayHTTPResponseWriter: GatewayResponseWriter {
    /// Enough for an event with two values of the default size limit, in Base64.
    private static let lineBytesMax = 5 << 20

    // Unowned: it owns the calls.
    private unowned let server: HTTPServer
    private let call: ServerCall
    private let common: [(name: String, value: String)]
    private let budget: GatewayLineBudget
    private var unsent: Bytes = []
    private var lineBytes = 0

    init(_ server: HTTPServer, _ call: ServerCall, _ common: [(name: String, value: String)], _ budget: GatewayLineBudget) {
        self.budget = budget
        self.server = server
        self.call = call
        self.common = common
    }

    func start(_ status: Int) {
        var headers = common
        headers.append(("Content-Type", "application/json"))
        if status == 200 { headers.append(("Grpc-Metadata-Content-Type", "application/grpc")) }
        server.startChunks(call, status: status, headers: headers)
    }

    deinit { budget.freeBytes += unsent.count }

    func part(_ text: Bytes, isLast: Bool) -> Int? {
        lineBytes = isLast ? 0 : lineBytes + text.count
        if !isLast, lineBytes <= Self.lineBytesMax, text.count <= budget.freeBytes {
            budget.freeBytes -= text.count
            unsent += text
            return server.queuedBytes(call)
        }
        var chunk = exchange(&unsent, with: [])
        budget.freeBytes += chunk.count
        chunk += text
        if isLast { chunk.append(0x0a) }
        return server.sendChunk(call, chunk)
    }

    func end() { server.endChunks(call) }
}

/// Counts a call through the gateway as a call of its gRPC method.
struct GatewayCallMetrics {
    private let server: HTTPServer
    private let route: Int32?
    private let serial: UInt64
    private let isStream: Bool

    init(_ api: ClientAPI, _ method: MethodDescriptor, _ call: ServerCall) {
        server = api.server
        serial = call.serial
        isStream = api.methods.streams[method.path] != nil
        route = api.server.countLocalStart(method.path, serial: call.serial)
        api.clientVersions.gateway(isStream: isStream)
    }

    func received(_ bytes: Int) { if let route { server.countLocalMessage(route, isStream: isStream, received: bytes) } }
    func sent(_ bytes: Int) { if let route { server.countLocalMessage(route, isStream: isStream, sent: bytes) } }
    func ended(_ code: GRPCCode) { if let route { server.countLocalEnd(route, serial: serial, code) } }
}

final class GatewayStream: StreamOutlet {
    private let api: ClientAPI
    private let method: MethodDescriptor
    private let call: ServerCall
    private let caller: Caller
    private let lifetime: CallLifetime
    private let gatewayVersion: GatewayVersion
    private let sink: any GatewayResponseWriter
    private var stream: (any StreamHandler)?
    private var callMetrics: GatewayCallMetrics?
    private var hasHead = false
    private var lastQueued = -1
    /// The state of a chunked message: its JSON converter, and the number of bytes still to come.
    private var partial: (json: StreamingProtobufToJSON, rest: Int)?
    private var isOver = false

    init(_ api: ClientAPI, _ call: GatewayCall, _ form: GatewayVersion, sink: any GatewayResponseWriter) {
        self.api = api
        method = call.method
        self.call = call.serverCall
        caller = call.caller
        lifetime = call.lifetime
        self.gatewayVersion = form
        self.sink = sink
    }

    /// Parses the request body and passes its messages to the service, up to the first error. Calls `failed` if no message can be parsed.
    func start(_ body: Bytes, _ reader: GatewayCodec, _ failed: @escaping (GRPCStatus) -> Void) {
        func refuse(_ status: GRPCStatus) {
            lifetime.finish()
            failed(status)
        }
        let isTaken = reader.read(body, as: method.request, gatewayVersion.rules, all: true) { [self] read in
            var messages = read.messages
            if messages.isEmpty, let failure = read.failure { return refuse(GRPCStatus(.unknown, "\(failure)")) }
            if messages.isEmpty && !method.clientStreams { messages = [[]] }
            open()
            for message in messages { receive(message) }
            halfClosed()
        }
        if !isTaken { refuse(GatewayCodec.queueFullError) }
    }

    func open() {
        callMetrics = GatewayCallMetrics(api, method, call)
        let opened = api.pipeline.open(method.path, caller, self)
        if !isOver { stream = opened }
    }

    /// A message from the client.
    func receive(_ message: Bytes) {
        guard !isOver else { return }
        callMetrics?.received(message.count)
        stream?.message(message.rawSpan)
    }

    func halfClosed() { if !isOver { stream?.halfClosed() } }

    func send(_ encode: (inout Bytes) -> Void) -> Int? {
        guard !isOver else { return nil }
        var message: Bytes = []
        encode(&message)
        var line = Bytes("{\"result\":".utf8)
        line.append(contentsOf: JSONGateway.json(message, method.response))
        line.append(UInt8(ascii: "}"))
        callMetrics?.sent(message.count)
        sendHead(200)
        return sink.line(line)
    }

    var chunkBytes: Int { GatewayChunkedResponse.chunkBytes }

    func begin(rest: Int, _ encode: (inout Bytes) -> Void) {
        guard !isOver, rest > 0 else { return _ = send(encode) }
        var beginning: Bytes = []
        encode(&beginning)
        callMetrics?.sent(beginning.count + rest)
        sendHead(200)
        var json = StreamingProtobufToJSON(method.response)
        _ = sink.part(Bytes("{\"result\":".utf8) + json.text(beginning.rawSpan, isLast: false), isLast: false)
        partial = (json, rest)
    }

    func sendRemainder(_ part: RawSpan) {
        guard !isOver, var (json, rest) = partial.take() else { return }
        rest -= part.byteCount
        var text = json.text(part, isLast: rest == 0)
        if rest == 0 { text.append(UInt8(ascii: "}")) } else { partial = (json, rest) }
        if !text.isEmpty { _ = sink.part(text, isLast: rest == 0) }
    }

    private func sendHead(_ status: Int) {
        guard !hasHead else { return }
        hasHead = true
        sink.start(status)
    }

    func finish(_ status: GRPCStatus) {
        guard !isOver else { return }
        isOver = true
        callMetrics?.ended(status.code)
        sendHead(status.isOK ? 200 : status.code.httpStatus())
        defer { stream = nil }
        // An error line cannot follow a partial line, so abort the response to signal that it is incomplete.
        if partial != nil { return api.server.abort(call) }
        if !status.isOK { _ = sink.line(gatewayVersion.errorLine(status)) }
        sink.end()
    }

    /// The connection has no writable callback, so this polls the queue: immediately while it drains, otherwise every 10 ms.
    func notifyWritable() {
        api.member.loop.schedule(after: queuedBytes == lastQueued ? 10_000_000 : 0) { [weak self] in
            guard let self, !isOver else { return }
            if queuedBytes < lastQueued { lastQueued = -1 }
            if queuedBytes < 256 * 1024 { stream?.writable() } else { notifyWritable() }
        }
        lastQueued = queuedBytes
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { api.server.queuedBytes(call) }
}
