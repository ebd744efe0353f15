// A single member with a client that connects over loopback on the same loop, so that a test is over when the loop ends.

import CoveyClient
import GRPC
import Glibc
import HTTP1
import Linux
import Primitives
import Protobuf
import StateMachine
import TestSupport
import Transport

@testable import API
@testable import HTTPAPI
@testable import Replica

final class LoopbackMember {
    private final class StatusSink: CallResponseSink {
        let done: (GRPCStatus) -> Void
        init(_ done: @escaping (GRPCStatus) -> Void) { self.done = done }
        func message(_ bytes: RawSpan, of call: PendingCall) {}
        func sendQueueChanged(_ bytes: Int) {}
        func ended(_ result: CallResult) { done(result.status) }
    }

    /// A response from the JSON gateway. For an error, the body becomes the status message.
    private final class HTTPStatusSink: HTTP1ResponseHandler {
        let done: (GRPCStatus) -> Void
        private var status = 0
        private var text: Bytes = []

        init(_ done: @escaping (GRPCStatus) -> Void) { self.done = done }
        func head(_ head: HTTPResponseHead) { status = head.status }
        func body(_ bytes: RawSpan) { if text.count < 1_000 { text.append(bytes) } }
        func ended() { done(status == 200 ? .ok : GRPCStatus(.unknown, String(decoding: text, as: UTF8.self))) }
        func failed(_ error: HTTPClientError) { done(GRPCStatus(.aborted, "\(error)")) }
    }

    static let anyPort = try! SocketAddress.resolve(host: "127.0.0.1", port: "0")[0]

    let loop: EventLoop
    let member: Replica
    private let api: ClientAPI
    private let listener: Listener
    private let client: ConnectionPool
    private let gateway: JSONGateway
    private let http: HTTP1Client
    /// The sockets of clients that never read their responses.
    private var stalledSockets: [Int32] = []
    private var steps: [(_ done: @escaping (GRPCStatus) -> Void) -> Void] = []
    private(set) var statuses: [GRPCStatus] = []

    init(_ loop: EventLoop, tracer: Tracer? = nil, limits rules: ClientLimitRules = ClientLimitRules()) throws {
        self.loop = loop
        member = try Replica(in: temporaryDirectory("loopback"), loop)
        var limits = HTTPServer.Limits()
        limits.metadataRead = Caller.metadataRead + [Tracer.header]
        let server = HTTPServer(loop: loop, router: GRPCRouter(), limits: limits)
        api = ClientAPI(member: member, server: server, hasher: NoPasswords(), tracer: tracer, limits: rules)
        listener = try Listener(Self.anyPort, loop: loop) { server.add($0) }
        let gateway = JSONGateway(api)
        self.gateway = gateway
        server.router.http = { [unowned gateway] request, call, peer in gateway.serve(request, call, peer, []) }
        http = HTTP1Client(loop: loop, tls: nil, resolver: DNSResolver(loop))
        client = ConnectionPool(loop: loop, ClientConfiguration(endpoints: ["127.0.0.1:\(listener.address.port)"]), tls: nil)
        member.start(nil)
    }

    func call(
        _ method: MethodDescriptor, _ message: some WireMessage, _ headers: [(name: String, value: [UInt8])] = [], atOnce count: Int = 1
    ) {
        var framed: Bytes = []
        let start = GRPCFraming.reserveHeader(in: &framed)
        framed += message.encoded()
        GRPCFraming.setLength(headerAt: start, in: &framed)
        var request = CallRequest(path: method.path, message: framed)
        request.metadata = headers
        steps.append { [unowned self] done in
            var left = count
            for i in 0..<count {
                client.submit(
                    UInt64(1 + statuses.count + 1000 * i), request,
                    StatusSink { status in
                        left -= 1
                        if left == 0 || !status.isOK { done(status) }
                    })
            }
        }
    }

    /// The same through the JSON gateway.
    func post(_ path: String, _ body: String, _ headers: [(name: String, value: String)] = []) {
        var request = HTTP1ClientRequest("POST", path, body: .bytes(Bytes(body.utf8)))
        for header in headers { request.fields.append(header.name, header.value) }
        steps.append { [unowned self] done in
            let origin = HTTPOrigin(isTLS: false, host: "127.0.0.1", port: "\(listener.address.port)")
            _ = http.send(request, to: origin, HTTPStatusSink(done))
        }
    }

    /// Posts a request without ever reading the response. The step completes when the request is sent.
    func postAndSleep(_ path: String, _ body: String) {
        steps.append { [unowned self] done in
            let text = Bytes("POST \(path) HTTP/1.1\r\nHost: a\r\nContent-Length: \(body.utf8.count)\r\n\r\n\(body)".utf8)
            do throws(SystemError) {
                let descriptor = try Socket.connect(listener.address)
                stalledSockets.append(descriptor)
                done(write(descriptor, text, text.count) == text.count ? .ok : GRPCStatus(.aborted, "\(SystemError("write", path))"))
            } catch { done(GRPCStatus(.aborted, "\(error)")) }
        }
    }

    /// Something to do between two calls.
    func then(_ body: @escaping (Replica) throws -> Void) {
        steps.append { [unowned self] done in
            do {
                try body(member)
                done(.ok)
            } catch { done(GRPCStatus(.aborted, "\(error)")) }
        }
    }

    /// Unlike a call, this has no timeout.
    func wait(until condition: @escaping (Replica) -> Bool) {
        steps.append { [unowned self] done in
            func check() { if condition(member) { done(.ok) } else { loop.schedule(after: 1_000_000, check) } }
            check()
        }
    }

    /// Makes the calls one after the other, and runs the loop until `done` or somebody else stops it.
    func run(_ done: @escaping () -> Void) {
        loop.schedule(after: 0) { [unowned self] in next(done) }
        loop.run()
        member.stop()
        listener.stop()
        client.close()
        http.stop()
        for descriptor in stalledSockets { close(descriptor) }
    }

    private func next(_ done: @escaping () -> Void) {
        guard !steps.isEmpty else { return done() }
        let step = steps.removeFirst()
        step { [unowned self] status in
            statuses.append(status)
            // Not from inside of the call.
            loop.schedule(after: 0) { [unowned self] in next(done) }
        }
    }
}
