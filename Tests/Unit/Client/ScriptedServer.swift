// A gRPC server in this process that follows a test's script, so that failures happen exactly when the test wants them.

import GRPC
import Glibc
import Linux
import Primitives
import Protobuf
import Transport

import struct Synchronization.Atomic

/// Moves what belongs to one thread through a `@Sendable` closure that runs on that thread.
private struct ServerThreadConfined<T>: @unchecked Sendable {
    let value: T
}

final class ScriptedServer: Sendable {
    enum Step: Sendable {
        case fail(GRPCStatus)
        /// Accepts the request and never responds.
        case silence
        /// Closes the connection instead of responding.
        case hangUp
    }

    /// The planned behaviour, and a record of the requests received.
    struct Script: Sendable {
        /// The steps for the next calls of each method. After them, calls succeed.
        var steps: [String: [Step]] = [:]
        var calls: [String: Int] = [:]
        /// The `:authority` of the last call.
        var ca = ""
        var timeouts: [String] = []
        /// The client addresses of the unary calls.
        var clients: Set<String?> = []
        var cancelled = 0
        var isServing = true
        /// The token calls must have; nil: any.
        var token: String?
        var responseBytes = 0
        var streamMessages = 0
        var streamMessageBytes = 0
        var streamed = 0
        var tokensGiven = 0
    }

    /// State shared with the server's thread. It is fully initialized before that thread accepts a connection.
    final class SharedState: Sendable {
        private static let member = Atomic<UInt64>(1)
        let script = Mutex(Script())
        let memberID = SharedState.member.wrappingAdd(1, ordering: .relaxed).oldValue

        func with<R: Sendable>(_ body: (inout Script) -> R) -> R { script.withLock { body(&$0) } }
    }

    let board: SharedState
    var memberID: UInt64 { board.memberID }
    let port: Int
    var endpoint: String { "127.0.0.1:\(port)" }
    private let mailbox: EventLoopMailbox
    private let server: ServerThreadConfined<HTTPServer>
    private let listener: ServerThreadConfined<Listener>
    private let thread: BackgroundThread

    private struct Started: Sendable {
        var port: Int
        var mailbox: EventLoopMailbox
        var server: ServerThreadConfined<HTTPServer>
        var listener: ServerThreadConfined<Listener>
    }

    init(port: Int = 0, path: String? = nil, pingIntervalMin: UInt64 = 0) {
        let queue = BlockingQueue<Started>()
        let board = SharedState()
        self.board = board
        thread = BackgroundThread(name: "scripted") {
            do {
                let loop = try EventLoop()
                let router = GRPCRouter()
                var limits = HTTPServer.Limits()
                limits.messageBytesMax = 64 << 20
                limits.pingIntervalMin = pingIntervalMin
                let server = HTTPServer(loop: loop, router: router, limits: limits)
                server.observeHead = { head in
                    let ca = String(decoding: head[":authority"] ?? [], as: UTF8.self)
                    board.with { $0.ca = ca }
                }
                let core = ScriptedService(server, board)
                core.register(router)
                let address = try path.map { SocketAddress.unix($0)! } ?? SocketAddress.resolve(host: "127.0.0.1", port: "\(port)")[0]
                let listener = try Listener(address, loop: loop, report: { _ in }) { server.add($0) }
                queue.push(
                    Started(
                        port: path == nil ? listener.address.port : 0, mailbox: loop.mailbox,
                        server: ServerThreadConfined(value: server), listener: ServerThreadConfined(value: listener)))
                loop.run()
                listener.stop()
                server.closeAll()
            } catch {
                fatalError("scripted server: \(error)")
            }
        }
        let started = queue.takeAll()![0]
        self.port = started.port
        mailbox = started.mailbox
        server = started.server
        listener = started.listener
    }

    func with<R: Sendable>(_ body: (inout Script) -> R) -> R { board.with(body) }
    func calls(_ method: MethodDescriptor) -> Int { with { $0.calls[method.path] ?? 0 } }
    func plan(_ method: MethodDescriptor, _ steps: [Step]) { with { $0.steps[method.path] = steps } }

    /// Closes the listener and every connection.
    func stop() {
        mailbox.post { [server] in server.value.loop.stop() }
        thread.join()
    }

    /// Shuts down gracefully, and waits until the clients have disconnected.
    func drain() async {
        await withCheckedContinuation { done in
            mailbox.post { [server, listener] in
                listener.value.stop()
                server.value.drain(timeout: 60_000_000_000) { done.resume() }
            }
        }
    }

    /// Blocks the server's thread while `body` runs, like a machine that has lost power.
    func frozen<R>(_ body: () async throws -> R) async rethrows -> R {
        let thaw = BlockingQueue<Void>()
        mailbox.post { _ = thaw.takeAll() }
        defer { thaw.push(()) }
        return try await body()
    }
}

private final class ScriptedService: CallCancellationObserver {
    let server: HTTPServer
    let owner: ScriptedServer.SharedState

    init(_ server: HTTPServer, _ owner: ScriptedServer.SharedState) { (self.server, self.owner) = (server, owner) }

    func register(_ router: GRPCRouter) {
        unary(router, RPC.KV.range) { [self] _ in
            let bytes = owner.with { $0.responseBytes }
            let kvs = bytes > 0 ? [Protobuf.KeyValue(key: [1], value: [UInt8](repeating: 5, count: bytes))] : []
            return RangeResponse(header: header, kvs: kvs).encoded()
        }
        unary(router, RPC.KV.put) { [self] _ in PutResponse(header: header).encoded() }
        unary(router, RPC.KV.txn) { [self] _ in TxnResponse(header: header).encoded() }
        unary(router, RPC.Maintenance.status) { [self] _ in StatusResponse(header: header).encoded() }
        unary(router, RPC.Auth.authenticate, needsToken: false) { [self] _ in
            let token = owner.with { script in
                script.tokensGiven += 1
                script.token = "token-\(script.tokensGiven)"
                return script.token!
            }
            return AuthenticateResponse(token: token).encoded()
        }
        router.stream(RPC.Maintenance.snapshot.path) { [self] in ScriptedStreamHandler(self, $0.call) }
        router.stream(RPC.Watch.watch.path) { [self] in SizeEchoHandler(self, $0.call) }
        router.stream(RPC.Health.watch.path) { [self] in ScriptedHealthHandler(self, $0.call) }
    }

    private var header: ResponseHeader { ResponseHeader(memberId: owner.memberID, revision: 1) }

    private func unary(
        _ router: GRPCRouter, _ method: MethodDescriptor, needsToken: Bool = true, _ response: @escaping (RawSpan) -> [UInt8]
    ) {
        router.unary(method.path) { [self] context, message in
            let (token, client) = (context.metadataText("token"), server.address(of: context.call))
            let (step, wanted) = owner.with { script -> (ScriptedServer.Step?, String?) in
                script.clients.insert(client)
                script.calls[method.path, default: 0] += 1
                if context.deadline != 0 { script.timeouts.append(method.path) }
                let step = script.steps[method.path]?.first
                if step != nil { script.steps[method.path]!.removeFirst() }
                return (step, script.token)
            }
            switch step {
            case .fail(let status): server.finish(context.call, status)
            case .silence: server.observe(context.call, self)
            case .hangUp: server.closeAll()
            case nil:
                if needsToken, let wanted, wanted != token { return server.finish(context.call, EtcdError.invalidAuthToken) }
                server.reply(context.call, response(message))
            }
        }
    }

    func cancelled(_ call: ServerCall) { owner.with { $0.cancelled += 1 } }
}

/// Sends the scripted number of messages, respecting backpressure.
private final class ScriptedStreamHandler: StreamHandler {
    private let core: ScriptedService
    private let call: ServerCall
    private var left = 0

    init(_ core: ScriptedService, _ call: ServerCall) { (self.core, self.call) = (core, call) }

    func message(_ message: RawSpan) {
        left = core.owner.with { $0.streamMessages }
        produce()
    }

    func halfClosed() {}
    func writable() { produce() }
    func cancelled() { core.cancelled(call) }

    private func produce() {
        let chunk = SnapshotResponse(blob: [UInt8](repeating: 9, count: core.owner.with { $0.streamMessageBytes })).encoded()
        while left > 0 {
            left -= 1
            guard let queued = core.server.send(call, { $0.append(contentsOf: chunk) }) else { return }
            core.owner.with { $0.streamed += 1 }
            if queued > core.server.limits.highWater { return }
        }
        core.server.finish(call, .ok)
    }
}

/// Responds to each message with its size as the watch ID.
private final class SizeEchoHandler: StreamHandler {
    private let core: ScriptedService
    private let call: ServerCall

    init(_ core: ScriptedService, _ call: ServerCall) { (self.core, self.call) = (core, call) }

    func message(_ message: RawSpan) {
        let response = WatchResponse(watchId: Int64(message.byteCount))
        core.server.send(call) { response.append(to: &$0) }
    }
    func halfClosed() { core.server.finish(call, .ok) }
    func writable() {}
    func cancelled() { core.cancelled(call) }
}

private final class ScriptedHealthHandler: StreamHandler {
    private let core: ScriptedService
    private let call: ServerCall

    init(_ core: ScriptedService, _ call: ServerCall) { (self.core, self.call) = (core, call) }

    func message(_ message: RawSpan) {
        let isServing = core.owner.with { script in
            script.calls[RPC.Health.watch.path, default: 0] += 1
            return script.isServing
        }
        let response = HealthPB.HealthCheckResponse(status: isServing ? .serving : .notServing)
        core.server.send(call) { response.append(to: &$0) }
    }
    func halfClosed() {}
    func writable() {}
    func cancelled() {}
}
