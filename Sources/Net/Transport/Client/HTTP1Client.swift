// An HTTP/1.1 client on an event loop, used mainly for members' peer ports. Connections are kept briefly for reuse. If the server has
// closed a pooled connection, the request is retried transparently on a new one.
//
//     let call = client.send(request, to: origin, handler)     // handler gets head, body chunks, end; or a failure
//     call.cancel()                                            // no more callbacks

import HTTP1
import Linux
import Primitives
import TLS

/// The target of a connection: scheme, host and port, or a socket's path.
package struct HTTPOrigin: Hashable, Sendable, CustomStringConvertible {
    package var isTLS: Bool
    /// The host without brackets; empty for a path.
    package var host: String
    package var port: String
    package var path: String?

    package init(isTLS: Bool, host: String, port: String) {
        self.isTLS = isTLS
        self.host = host
        self.port = port
    }

    package init(isTLS: Bool, path: String) {
        self.isTLS = isTLS
        host = ""
        port = ""
        self.path = path
    }

    /// The host and port as in a URL and in the Host header.
    package var authority: String { path.map { _ in "localhost" } ?? (host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)") }

    package var description: String { path.map { "unix://\($0)" } ?? "\(isTLS ? "https" : "http")://\(authority)" }
}

package enum HTTPClientError: Error, Equatable, Sendable, CustomStringConvertible {
    case connect(String)
    /// Every address refused the connection.
    case refused(String)
    case tls(String)
    case timeout(String)
    case closed
    case malformed(HTTPError)
    /// The source of the request's body failed.
    case body
    case stopped

    package var description: String {
        switch self {
        case .connect(let reason), .refused(let reason): reason
        case .tls(let reason): "TLS: \(reason)"
        case .timeout(let what): "timeout: \(what)"
        case .closed: "connection closed by the server"
        case .malformed(let error): "\(error)"
        case .body: "the request body ended early"
        case .stopped: "stopped"
        }
    }
}

/// A streaming source for a request body that is too large to keep in memory.
package protocol HTTP1BodySource: AnyObject {
    /// Appends the next chunk of the body, at most a few hundred KiB.
    func produce(into output: inout Bytes) -> HTTP1BodyProgress
}

package enum HTTP1BodyProgress: Equatable, Sendable {
    case more
    /// No data is available now. The source calls `HTTP1ClientCall.bodyReady` when there is more.
    case wait
    /// The appended chunk was the last.
    case end
    /// The source failed. The connection is aborted, so that the server cannot mistake the partial body for a complete one.
    case failed
}

package struct HTTP1ClientRequest {
    package enum Body {
        case none
        case bytes(Bytes)
        case source(any HTTP1BodySource)
    }

    package var method: String
    package var target: String
    package var fields: HTTPFields
    package var body: Body
    /// The time limit for the whole request; zero for none.
    package var timeout: UInt64 = 0
    /// The request fails if no byte is sent or received for this long; zero for no limit.
    package var inactivityTimeout: UInt64 = 0
    /// Whether the request may use a pooled connection. It is retried on a new one if the server has closed that connection.
    package var usesPool = true
    /// The response is read in every loop iteration, however busy; see `EventLoop.markUrgent`.
    package var isUrgent = false

    package init(_ method: String, _ target: String, fields: HTTPFields = [], body: Body = .none) {
        self.method = method
        self.target = target
        self.fields = fields
        self.body = body
    }
}

/// Receives the response. Callbacks run on the loop, never from inside `send`, and stop after `ended` or `failed`.
package protocol HTTP1ResponseHandler: AnyObject {
    func head(_ head: HTTPResponseHead)
    /// The bytes are valid only during the call.
    func body(_ bytes: RawSpan)
    func ended()
    func failed(_ error: HTTPClientError)
}

/// A request in flight.
package final class HTTP1ClientCall {
    let request: HTTP1ClientRequest
    let origin: HTTPOrigin
    let deadline: UInt64
    var handler: (any HTTP1ResponseHandler)?
    weak var connection: HTTP1ClientConnection?

    init(_ request: HTTP1ClientRequest, _ origin: HTTPOrigin, _ handler: any HTTP1ResponseHandler, now: UInt64) {
        self.request = request
        self.origin = origin
        self.handler = handler
        deadline = request.timeout == 0 ? .max : now &+ request.timeout
    }

    /// Closes the connection. The handler is not called any more.
    package func cancel() {
        handler = nil
        connection?.close()
    }

    /// Must be called when the source of the body has more to send.
    package func bodyReady() { connection?.sendBody() }

    func finish() {
        let handler = handler
        self.handler = nil
        handler?.ended()
    }

    func fail(_ error: HTTPClientError) {
        let handler = handler
        self.handler = nil
        handler?.failed(error)
    }
}

package final class HTTP1Client {
    package struct Limits: Sendable {
        /// The time limit for resolving, connecting and the TLS handshake together.
        package var connectTimeout: UInt64 = 2_000_000_000
        /// How long an idle connection stays in the pool. This must be below the five seconds after which members close idle connections.
        package var idleTimeout: UInt64 = 4_000_000_000
        package var idlePerOrigin = 8
        /// The source address for outgoing connections. If nil, the kernel chooses one.
        package var ownAddress: SourceAddress?
        package var parser = HTTPLimits()

        package init() {}
    }

    package let loop: EventLoop
    let limits: Limits
    let tls: TLSContext?
    let resolver: DNSResolver
    /// The read buffer, shared by all connections of this client.
    var input = [UInt8](repeating: 0, count: 65536)
    private var connections: [ObjectIdentifier: HTTP1ClientConnection] = [:]
    private var idle: [HTTPOrigin: [HTTP1ClientConnection]] = [:]
    private var ticker: TimerID?
    private var isStopped = false

    package init(loop: EventLoop, tls: TLSContext?, resolver: DNSResolver, limits: Limits = Limits()) {
        self.loop = loop
        self.tls = tls
        self.resolver = resolver
        self.limits = limits
    }

    package func send(
        _ request: HTTP1ClientRequest, to origin: HTTPOrigin, _ handler: any HTTP1ResponseHandler
    ) -> HTTP1ClientCall {
        loop.assertOwner()
        let call = HTTP1ClientCall(request, origin, handler, now: Clock.monotonic())
        if isStopped {
            loop.schedule(after: 0) { call.fail(.stopped) }
            return call
        }
        if request.usesPool, let connection = idle[origin]?.popLast() {
            connection.reuse(call)
        } else {
            dial(call)
        }
        return call
    }

    private func dial(_ call: HTTP1ClientCall) {
        let connection = HTTP1ClientConnection(self, call.origin)
        connections[ObjectIdentifier(connection)] = connection
        connection.start(call)
        if ticker == nil { scheduleTick() }
    }

    /// Retries a call whose pooled connection was closed before any part of the response arrived.
    func retry(_ call: HTTP1ClientCall) { dial(call) }

    func park(_ connection: HTTP1ClientConnection) {
        guard !isStopped, idle[connection.origin, default: []].count < limits.idlePerOrigin else { return connection.close() }
        idle[connection.origin, default: []].append(connection)
    }

    func removed(_ connection: HTTP1ClientConnection) {
        connections[ObjectIdentifier(connection)] = nil
        guard let parked = idle[connection.origin] else { return }
        let rest = parked.filter { $0 !== connection }
        idle[connection.origin] = rest.isEmpty ? nil : rest
    }

    package var connectionCount: Int { connections.count }

    /// Closes all connections. Their handlers are not called any more.
    package func stop() {
        loop.assertOwner()
        isStopped = true
        for connection in Array(connections.values) { connection.abort() }
        if let ticker { loop.cancel(ticker) }
        ticker = nil
    }

    private func scheduleTick() {
        ticker = loop.schedule(after: 250_000_000) { [weak self] in
            guard let self else { return }
            ticker = nil
            for connection in Array(connections.values) { connection.tick(loop.now) }
            if !connections.isEmpty { scheduleTick() }
        }
    }
}
