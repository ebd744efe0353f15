// A server on its own thread with a service for every kind of call, for testing with other clients.

import GRPC
import Glibc
import Linux
import Primitives
import TestSupport
import Transport

/// Records what the server received, so that tests can wait for it.
final class CallRecorder: Sendable {
    struct Counts: Sendable {
        var started = 0
        var cancelled = 0
        var queuedMax = 0
        var sent = 0
        var reports: [String] = []
    }

    let counts = Mutex(Counts())

    func wait(_ condition: (Counts) -> Bool) -> Bool {
        eventually { counts.withLock { condition($0) } }
    }
}

/// Moves what belongs to one thread through a `@Sendable` closure that runs on that thread.
struct TestThreadConfined<T>: @unchecked Sendable {
    let value: T
}

final class TestServer: Sendable {
    let port: Int
    let probe: CallRecorder
    private let mailbox: EventLoopMailbox
    private let server: TestThreadConfined<HTTPServer>
    private let thread: BackgroundThread
    private let drained: BlockingQueue<Void>

    private struct Started: Sendable {
        var port: Int
        var mailbox: EventLoopMailbox
        var server: TestThreadConfined<HTTPServer>
    }

    /// The default number of I/O threads for test servers. All tests must pass with any number; set TEST_LOOPS=1 to check.
    static let usualLoops = Int(ExternalTools.environment("TEST_LOOPS") ?? "") ?? 0

    init(
        _ limits: HTTPServer.Limits = HTTPServer.Limits(), loops: Int = TestServer.usualLoops, moveAllConnections: Bool = true,
        sendBufferBytes: Int32 = 0, httpToo: Bool = true, tls: (@Sendable () -> any TLSEngine)? = nil,
        admits: Bool? = nil, addMethods: @escaping @Sendable (HTTPServer) -> Void = { _ in }
    ) {
        let queue = BlockingQueue<Started>()
        let probe = CallRecorder()
        thread = BackgroundThread(name: "test-server") {
            do {
                let loop = try EventLoop()
                let router = GRPCRouter()
                let server = HTTPServer(loop: loop, router: router, limits: limits)
                try server.addLoops(loops, moveAllConnections: moveAllConnections)
                TestService(server: server, probe: probe).register(in: router)
                addMethods(server)
                if !httpToo { router.http = nil }
                let address = try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0]
                let report: (String) -> Void = { text in probe.counts.withLock { $0.reports.append(text) } }
                let listener = try Listener(address, loop: loop, report: report) { descriptor in
                    if sendBufferBytes > 0 { Socket.set(descriptor, SOL_SOCKET, SO_SNDBUF, sendBufferBytes) }
                    server.add(descriptor, tls: tls?(), admission: admits.map { verdict in { $1(verdict) } })
                }
                queue.push(
                    Started(port: listener.address.port, mailbox: loop.mailbox, server: TestThreadConfined(value: server)))
                loop.run()
                listener.stop()
                server.closeAll()
            } catch {
                fatalError("test server: \(error)")
            }
        }
        let started = queue.takeAll()![0]
        port = started.port
        mailbox = started.mailbox
        server = started.server
        self.probe = probe
        drained = BlockingQueue()
    }

    /// Starts the drain; `waitForDrain` waits for its end.
    func drain(timeout: UInt64 = 10_000_000_000) {
        mailbox.post { [server, drained] in server.value.drain(timeout: timeout) { drained.push(()) } }
    }

    func waitForDrain() { _ = drained.takeAll() }

    var offloadedConnections: Int {
        let response = BlockingQueue<Int>()
        mailbox.post { [server] in response.push(server.value.offloadedConnections) }
        return response.takeAll()![0]
    }

    var connections: Int {
        let response = BlockingQueue<Int>()
        mailbox.post { [server] in response.push(server.value.connectionCount) }
        return response.takeAll()![0]
    }

    /// The number of iterations of the server's loop so far.
    var turns: UInt64 {
        let response = BlockingQueue<UInt64>()
        mailbox.post { [server] in response.push(UInt64(server.value.loop.iterations)) }
        return response.takeAll()![0]
    }

    func stop() {
        mailbox.post { [server] in server.value.loop.stop() }
        thread.join()
    }
}

/// A service with every kind of call.
final class TestService: LargeResponseSource {
    // Kept by the handlers in the router, which the server keeps.
    unowned let server: HTTPServer
    let probe: CallRecorder
    private var held: [ServerCall] = []

    init(server: HTTPServer, probe: CallRecorder) {
        self.server = server
        self.probe = probe
    }

    func register(in router: GRPCRouter) {
        router.unary("/test.Echo/Unary") { [self] context, message in server.reply(context.call) { $0.append(message) } }
        router.unary("/test.Echo/Metadata") { [self] context, _ in
            let lines = context.allMetadata.map { "\($0.name)=\(String(decoding: $0.value, as: UTF8.self))\n" }.joined()
            server.reply(context.call, Array(lines.utf8))
        }
        router.unary("/test.Echo/Fail") { [self] context, message in
            server.finish(
                context.call,
                GRPCStatus(GRPCCode(rawValue: UInt32(message[byte: 0])), "gräßlich: 100 % \"\(message.byteCount)\"\n"))
        }
        router.unary("/test.Echo/Never") { [self] context, _ in
            started()
            server.observe(context.call, self)
        }
        router.unary("/test.Echo/Half") { [self] context, _ in
            server.replyOrFail(context.call) { output in
                output.append(7)
                return false
            }
            server.setResponseSource(context.call, self)
            server.setRemainingLength(context.call, bytes: 1)
        }
        router.unary("/test.Echo/Hold") { [self] context, _ in
            started()
            held.append(context.call)
        }
        router.unary("/test.Echo/Started") { [self] context, _ in
            let count = probe.counts.withLock { $0.started }
            server.reply(context.call, Array("\(count)".utf8))
        }
        router.unary("/test.Echo/Release") { [self] context, message in
            // Reply twice on purpose: the second reply finds no call and must be harmless.
            for call in held + held { server.reply(call, Array(message)) }
            server.reply(context.call, Array("\(held.count)".utf8))
            held = []
        }
        router.unary("/test.Echo/Cancelled") { [self] context, _ in
            let count = probe.counts.withLock { $0.cancelled }
            server.reply(context.call, Array("\(count)".utf8))
        }
        router.unary("/test.Echo/Queued") { [self] context, _ in
            let counts = probe.counts.withLock { $0 }
            server.reply(context.call, Array("\(counts.queuedMax) \(counts.sent)".utf8))
        }
        router.stream("/test.Echo/Expand") { [self] in RepeatingStreamHandler(self, $0.call) }
        router.stream("/test.Echo/Sum") { [self] in ByteCountingHandler(self, $0.call) }
        router.stream("/test.Echo/Chat") { [self] context in
            started()
            return EchoStreamHandler(self, context.call)
        }
        router.http = { [self] request, call, peer in http(request, call) }
        GRPCHealthService(server: server).register(in: router)
    }

    private func started() { probe.counts.withLock { $0.started += 1 } }

    /// Never sends the remainder of the response.
    func canSendMore() {}

    func cancelled(_ call: ServerCall) { probe.counts.withLock { $0.cancelled += 1 } }
}

/// Sends the requested number of messages of a given size (eight digits, comma, eight digits), but never more than the client
/// takes.
private final class RepeatingStreamHandler: StreamHandler {
    private let service: TestService
    private let call: ServerCall
    private var count = 0
    private var size = 0

    init(_ service: TestService, _ call: ServerCall) { (self.service, self.call) = (service, call) }

    func message(_ message: RawSpan) {
        let parts = String(decoding: [UInt8](message), as: UTF8.self).split(separator: ",").compactMap { Int($0) }
        (count, size) = (parts[0], parts[1])
        produce()
    }

    func halfClosed() {}
    func writable() { produce() }
    func cancelled() { service.cancelled(call) }

    private func produce() {
        let chunk = [UInt8](repeating: 0x78, count: size)
        while count > 0 {
            count -= 1
            guard let queued = service.server.send(call, { $0.append(contentsOf: chunk) }) else { return }
            service.probe.counts.withLock {
                $0.queuedMax = max($0.queuedMax, queued)
                $0.sent += 1
            }
            if queued > service.server.limits.highWater { return }
        }
        service.server.finish(call, .ok)
    }
}

/// Counts the bytes of a client's stream, and ends it early at the message "stop".
private final class ByteCountingHandler: StreamHandler {
    private let service: TestService
    private let call: ServerCall
    private var bytes = 0

    init(_ service: TestService, _ call: ServerCall) { (self.service, self.call) = (service, call) }

    func message(_ message: RawSpan) {
        bytes += message.byteCount
        if message.elementsEqual(Array("stop".utf8).rawSpan) {
            service.server.finish(call, GRPCStatus(.failedPrecondition, "stopped"))
        }
    }

    func halfClosed() {
        service.server.send(call) { $0.append(contentsOf: String(bytes).utf8) }
        service.server.finish(call, .ok)
    }

    func writable() {}
    func cancelled() { service.cancelled(call) }
}

/// Echoes each message.
private final class EchoStreamHandler: StreamHandler {
    private let service: TestService
    private let call: ServerCall

    init(_ service: TestService, _ call: ServerCall) { (self.service, self.call) = (service, call) }

    func message(_ message: RawSpan) { service.server.send(call) { $0.append(message) } }
    func halfClosed() { service.server.finish(call, .ok) }
    func writable() {}
    func cancelled() { service.cancelled(call) }
}
