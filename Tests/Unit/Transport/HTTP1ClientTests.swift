// The HTTP/1.1 client against our server on the same loop, and against servers that send prepared bytes.

import Glibc
import HTTP1
import Linux
import Primitives
import Testing
import Transport

/// Records what a handler receives.
private final class RecordedResponse: HTTP1ResponseHandler {
    var status = 0
    var bytes: Bytes = []
    var isOver = false
    var error: HTTPClientError?
    var onHead: () -> Void = {}

    func head(_ head: HTTPResponseHead) {
        status = head.status
        onHead()
    }
    func body(_ bytes: RawSpan) { self.bytes.append(bytes) }
    func ended() { isOver = true }
    func failed(_ error: HTTPClientError) {
        self.error = error
        isOver = true
    }
    var text: String { String(decoding: bytes, as: UTF8.self) }
}

/// Sends a body in chunks, some of them delayed.
private final class ChunkedBodySource: HTTP1BodySource {
    var rest: Int
    let isEndless: Bool
    var produced = 0
    private let loop: EventLoop
    weak var call: HTTP1ClientCall?
    private var turn = 0

    init(_ rest: Int, isEndless: Bool = false, _ loop: EventLoop) { (self.rest, self.isEndless, self.loop) = (rest, isEndless, loop) }

    func produce(into output: inout Bytes) -> HTTP1BodyProgress {
        turn += 1
        if turn % 3 == 0 {
            loop.schedule(after: 0) { [weak self] in self?.call?.bodyReady() }
            return .wait
        }
        let count = min(100_000, rest)
        output.append(contentsOf: Bytes(repeating: 0x62, count: count))
        produced += count
        if !isEndless { rest -= count }
        return rest == 0 ? .end : .more
    }
}

/// Counts the bytes of a body, optionally slowly.
private final class CountingBodyReceiver: HTTPBodyReceiver {
    let response: (Int) -> Void
    let pause: (Bool) -> Void
    private let loop: EventLoop
    private var count = 0
    var unread = 0
    var most = 0
    private(set) var hasFailed = false

    init(_ loop: EventLoop, _ response: @escaping (Int) -> Void, pause: @escaping (Bool) -> Void) {
        (self.loop, self.response, self.pause) = (loop, response, pause)
    }

    func received(_ bytes: RawSpan) {
        count += bytes.byteCount
        if unread == 0 { loop.schedule(after: 1_000_000) { self.drain() } }
        unread += bytes.byteCount
        most = max(most, unread)
        if unread > 500_000 { pause(true) }
    }

    private func drain() {
        unread = 0
        pause(false)
    }

    func ended() { response(count) }
    func failed() { hasFailed = true }
}

/// A server and a client on a loop that the test drives.
private final class ClientServerFixture {
    let loop: EventLoop
    let server: HTTPServer
    let client: HTTP1Client
    var listener: Listener!
    var accepted = 0
    var counters: [CountingBodyReceiver] = []
    var endless: ServerCall?
    var origin: HTTPOrigin { HTTPOrigin(isTLS: false, host: "127.0.0.1", port: "\(listener.address.port)") }

    /// A generous timeout for a loaded machine, used where timing is not under test.
    init(connectTimeout: UInt64 = 60_000_000_000, writeTimeout: UInt64 = 60_000_000_000) throws {
        loop = try EventLoop()
        var limits = HTTPServer.Limits()
        limits.writeTimeout = writeTimeout
        server = HTTPServer(loop: loop, router: GRPCRouter(), limits: limits)
        var clientLimits = HTTP1Client.Limits()
        clientLimits.connectTimeout = connectTimeout
        client = HTTP1Client(loop: loop, tls: nil, resolver: DNSResolver(loop), limits: clientLimits)
        listener = try Listener(try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0], loop: loop) { [unowned self] in
            accepted += 1
            server.add($0)
        }
        server.router.httpBodies = { [unowned self] request, call, _ in open(request, call) }
        server.router.http = { [unowned self] request, call, _ in
            server.respond(call, status: 200, headers: [], body: Bytes("\(request.method) ".utf8) + request.body)
        }
    }

    deinit {
        client.stop()
        listener.stop()
        server.closeAll()
    }

    private func open(_ request: HTTPRequest, _ call: ServerCall) -> (any HTTPBodyReceiver)? {
        switch request.path {
        case "/refuse":
            server.respond(call, status: 412, headers: [], body: Bytes("no\n".utf8))
        case "/endless":
            server.startEndless(call, status: 200, headers: [])
            endless = call
        case "/count":
            let counter = CountingBodyReceiver(
                loop,
                { [unowned self] in
                    server.respond(call, status: 200, headers: [], body: Bytes("\($0)".utf8))
                }, pause: { [unowned self] in server.pauseBody(call, $0) })
            counters.append(counter)
            return counter
        default: break
        }
        return nil
    }

    func run(_ condition: @escaping () -> Bool) -> Bool {
        var holds = false
        func look() {
            holds = condition()
            if holds { return loop.stop() }
            loop.schedule(after: 1_000_000) { look() }
        }
        look()
        let timer = loop.schedule(after: 240_000_000_000) { [loop] in loop.stop() }
        if !holds { loop.run() }
        loop.cancel(timer)
        return holds
    }

    func get(_ request: HTTP1ClientRequest, _ origin: HTTPOrigin? = nil) -> RecordedResponse {
        let response = RecordedResponse()
        let call = client.send(request, to: origin ?? self.origin, response)
        if case .source(let source) = request.body { (source as? ChunkedBodySource)?.call = call }
        #expect(run { response.isOver })
        return response
    }
}

/// Accepts a connection, reads, and responds with prepared bytes.
private final class CannedResponseServer: EventHandler {
    let loop: EventLoop
    var listener: Listener!
    var responses: [String]
    var accepted = 0
    private var descriptor: Int32 = -1
    private var registration: EventLoop.Registration?

    /// One response per connection, after which it is closed. If the response begins with "keep", the connection is closed only when the
    /// next request arrives.
    init(_ loop: EventLoop, _ responses: [String]) throws {
        self.loop = loop
        self.responses = responses
        listener = try Listener(try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0], loop: loop) { [unowned self] in
            accepted += 1
            descriptor = $0
            registration = try? loop.register($0, self)
        }
    }

    private var keeps = false

    func ready(readable: Bool, writable: Bool) {
        var room = Bytes(repeating: 0, count: 65536)
        let count = read(descriptor, &room, room.count)
        if count > 0 && !keeps && !responses.isEmpty {
            var response = responses.removeFirst()
            keeps = response.hasPrefix("keep")
            if keeps { response.removeFirst(4) }
            _ = send(descriptor, response, response.utf8.count, Int32(MSG_NOSIGNAL))
            if keeps { return }
        }
        keeps = false
        if let registration { loop.deregister(registration) }
        close(descriptor)
    }

    var origin: HTTPOrigin { HTTPOrigin(isTLS: false, host: "127.0.0.1", port: "\(listener.address.port)") }
}

@Suite struct HTTP1ClientTests {
    @Test func `requests share a connection, one after the other`() throws {
        let both = try ClientServerFixture()
        for i in 0..<5 {
            let response = both.get(HTTP1ClientRequest("POST", "/echo", body: .bytes(Bytes("\(i)".utf8))))
            #expect(response.status == 200 && response.text == "POST \(i)")
        }
        #expect(both.accepted == 1)
        var fresh = HTTP1ClientRequest("GET", "/echo")
        fresh.usesPool = false
        #expect(both.get(fresh).text == "GET ")
        #expect(both.accepted == 2)
        #expect(both.client.connectionCount == 1)
    }

    @Test func `chunked bodies work in both directions with a slow receiver`() throws {
        let both = try ClientServerFixture()
        let response = both.get(HTTP1ClientRequest("POST", "/count", body: .source(ChunkedBodySource(30_000_000, both.loop))))
        #expect(response.text == "30000000")
        let most = try #require(both.counters.first).most
        #expect(most > 500_000 && most < 1_000_000)
        // The request and the response were both complete, so the connection is kept.
        #expect(both.get(HTTP1ClientRequest("GET", "/echo")).text == "GET ")
        #expect(both.accepted == 1)
    }

    @Test func `an early response stops the request body`() throws {
        let both = try ClientServerFixture()
        let source = ChunkedBodySource(100_000, isEndless: true, both.loop)
        let response = both.get(HTTP1ClientRequest("POST", "/refuse", body: .source(source)))
        #expect(response.status == 412 && response.text == "no\n")
        #expect(both.client.connectionCount == 0)
    }

    @Test func `an endless response ends when either side closes`() throws {
        let both = try ClientServerFixture()
        let response = RecordedResponse()
        let call = both.client.send(HTTP1ClientRequest("GET", "/endless"), to: both.origin, response)
        #expect(both.run { response.status == 200 })
        let stream = try #require(both.endless)
        for size in [1, 15, 16, 70_000] {
            both.server.sendChunk(stream) { $0.append(contentsOf: Bytes(repeating: 0x2e, count: size)) }
        }
        both.server.sendChunk(stream) { _ in }
        #expect(both.run { response.bytes.count == 70_032 })
        #expect(both.server.isOpen(stream))
        call.cancel()
        #expect(both.run { !both.server.isOpen(stream) })
        #expect(!response.isOver)
        let second = RecordedResponse()
        _ = both.client.send(HTTP1ClientRequest("GET", "/endless"), to: both.origin, second)
        #expect(both.run { second.status == 200 })
        both.server.abort(try #require(both.endless))
        #expect(both.run { second.isOver })
        #expect(second.error == .closed)
    }

    @Test func `a request on a closed pooled connection is retried`() throws {
        let both = try ClientServerFixture()
        let good = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        let scripted = try CannedResponseServer(both.loop, ["keep" + good, good])
        defer { scripted.listener.stop() }
        #expect(both.get(HTTP1ClientRequest("GET", "/"), scripted.origin).text == "ok")
        #expect(both.get(HTTP1ClientRequest("POST", "/", body: .bytes([1])), scripted.origin).text == "ok")
        #expect(scripted.accepted == 2)
    }

    @Test(arguments: [
        ("", HTTPClientError.closed), ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", .closed),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", .malformed(.chunk)),
        ("nonsense\r\n\r\n", .malformed(.statusLine)),
    ]) func `malformed responses are failures`(_ bytes: String, _ error: HTTPClientError) throws {
        let both = try ClientServerFixture()
        let scripted = try CannedResponseServer(both.loop, bytes.isEmpty ? [] : [bytes])
        defer { scripted.listener.stop() }
        let response = both.get(HTTP1ClientRequest("GET", "/"), scripted.origin)
        #expect(response.error == error)
    }

    @Test func `a response may end with the connection`() throws {
        let both = try ClientServerFixture()
        let scripted = try CannedResponseServer(both.loop, ["HTTP/1.0 200 OK\r\n\r\nall of it"])
        defer { scripted.listener.stop() }
        let response = both.get(HTTP1ClientRequest("GET", "/"), scripted.origin)
        #expect(response.error == nil && response.text == "all of it")
    }

    @Test func `requests to unresponsive servers time out`() throws {
        let both = try ClientServerFixture(connectTimeout: 300_000_000)
        let deaf = try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0]
        let listener = try Socket.listen(deaf)
        defer { close(listener) }
        let origin = HTTPOrigin(isTLS: false, host: "127.0.0.1", port: "\(try #require(Socket.local(listener)).port)")
        var request = HTTP1ClientRequest("GET", "/")
        request.timeout = 300_000_000
        guard case .timeout? = both.get(request, origin).error else { throw Missing() }
        request.timeout = 0
        request.inactivityTimeout = 300_000_000
        guard case .timeout? = both.get(request, origin).error else { throw Missing() }
        // A body the server does not read.
        var post = HTTP1ClientRequest("POST", "/", body: .source(ChunkedBodySource(100_000, isEndless: true, both.loop)))
        post.inactivityTimeout = 300_000_000
        guard case .timeout? = both.get(post, origin).error else { throw Missing() }
    }

    @Test func `connection and name resolution failures are reported`() throws {
        let both = try ClientServerFixture()
        let port = both.origin.port
        #expect(both.get(HTTP1ClientRequest("GET", "/echo"), HTTPOrigin(isTLS: false, host: "localhost", port: port)).status == 200)
        guard
            case .connect? = both.get(
                HTTP1ClientRequest("GET", "/"), HTTPOrigin(isTLS: false, host: "nowhere.invalid", port: port)
            ).error
        else { throw Missing() }
        guard
            case .refused? = both.get(
                HTTP1ClientRequest("GET", "/"), HTTPOrigin(isTLS: false, host: "127.0.0.1", port: "1")
            ).error
        else { throw Missing() }
        guard
            case .tls? = both.get(
                HTTP1ClientRequest("GET", "/"), HTTPOrigin(isTLS: true, host: "127.0.0.1", port: port)
            ).error
        else { throw Missing() }
    }

    @Test func `a client that does not read an endless response is disconnected`() throws {
        let both = try ClientServerFixture(writeTimeout: 1_000_000_000)
        let descriptor = try Socket.connect(both.listener.address)
        defer { close(descriptor) }
        let request = Bytes("GET /endless HTTP/1.1\r\nHost: x\r\n\r\n".utf8)
        #expect(both.run { send(descriptor, request, request.count, Int32(MSG_NOSIGNAL)) == request.count })
        #expect(both.run { both.endless != nil })
        let stream = try #require(both.endless)
        both.server.sendChunk(stream) { $0.append(contentsOf: Bytes(repeating: 1, count: 32 << 20)) }
        #expect(both.run { !both.server.isOpen(stream) })
    }

    @Test func `a response from a late end-of-iteration hook is flushed without another event`() throws {
        let loop = try EventLoop()
        let server = HTTPServer(loop: loop, router: GRPCRouter())
        defer { server.closeAll() }
        var asked: ServerCall?
        server.router.http = { _, call, _ in asked = call }
        let listener = try Listener(try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0], loop: loop) { server.add($0) }
        defer { listener.stop() }
        let descriptor = try Socket.connect(listener.address)
        defer { close(descriptor) }
        var order: [String] = []
        // This hook runs after the server's own. No other event occurs before the marker.
        loop.atEndOfIteration {
            if let call = asked {
                asked = nil
                server.respond(call, status: 200, headers: [], body: [])
                loop.schedule(after: 400_000_000) { order.append("marker") }
            }
            var room = Bytes(repeating: 0, count: 1000)
            if read(descriptor, &room, room.count) > 0 { order.append("answer") }
            if order.count == 2 { loop.stop() }
        }
        let request = Bytes("GET / HTTP/1.1\r\nHost: x\r\n\r\n".utf8)
        loop.schedule(after: 1_000_000) { _ = send(descriptor, request, request.count, Int32(MSG_NOSIGNAL)) }
        loop.schedule(after: 20_000_000_000) { loop.stop() }
        loop.run()
        #expect(order == ["answer", "marker"])
    }

    @Test func `a body that breaks off is a failure for its receiver`() throws {
        let both = try ClientServerFixture()
        let response = RecordedResponse()
        let source = ChunkedBodySource(100_000, isEndless: true, both.loop)
        let call = both.client.send(HTTP1ClientRequest("POST", "/count", body: .source(source)), to: both.origin, response)
        source.call = call
        #expect(both.run { (both.counters.first?.most ?? 0) > 0 })
        call.cancel()
        #expect(both.run { both.counters[0].hasFailed })
    }

    struct Missing: Error {}
}
