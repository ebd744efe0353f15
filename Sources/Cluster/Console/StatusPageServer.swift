// Serves the read-only status page, and pushes updates as server-sent events. The caller needs to collect data only while a browser
// has the page open (`isWatched`).
//
//     GET /              the page
//     GET /events        the current state and the plot history, followed by each change
//     GET /status.json   the current state, for scripts
//     GET /query/NAME    a `ConsoleQuery`; only in `covey ui`

import Advice
import HTTP1
import IO
import JSON
import Linux
import Primitives
import Rules
import TLS
import Transport

// Used on the loop's thread only.
package final class StatusPageServer {
    /// Above this many queued bytes, a slow browser skips updates until it catches up.
    private static let waitingMax = 1 << 20
    /// The keep-alive interval. Proxies and browsers close idle connections.
    private static let keepAliveInterval: UInt64 = 10_000_000_000

    private static let queriesMax = 6

    /// Used only for a viewer who was admitted by a link.
    package var queryHandler: ConsoleQuery.Handler?
    private var runningQueries = 0
    private let loop: EventLoop
    private let server: HTTPServer
    private var access: StatusPageAccess?
    private var listener: Listener?
    private var viewers: [Viewer] = []
    private var state: [UInt8]
    /// The records of each member's points, which the page decodes.
    private var plots: [String: [UInt8]] = [:]

    package init(_ loop: EventLoop) {
        self.loop = loop
        server = HTTPServer(loop: loop, router: GRPCRouter(), limits: .anonymous)
        state = Array(JSONValue.object([.init("clusters", .array([]))]).text().utf8)
        server.router.http = { [unowned self] request, call, peer in respond(request, call, peer) }
        loop.schedule(after: Self.keepAliveInterval) { [weak self] in self?.sendKeepAlive() }
    }

    /// Starts to listen. `tls`: nil when only this machine can reach the page.
    @discardableResult
    package func listen(_ address: SocketAddress, _ rule: StatusPageAccess.Rule, tls: TLSContext? = nil) throws(SystemError)
        -> StatusPageAccess
    {
        let listener = try Listener(
            address, loop: loop, freeDescriptor: { [server] in HTTPServer.evictConnections(in: [server], for: $0) }
        ) { [server] descriptor in server.add(descriptor, tls: tls?.makeServerSession(), httpOnly: true) }
        let access = StatusPageAccess(rule, port: listener.address.port, now: loop.now)
        self.listener = listener
        self.access = access
        return access
    }

    package func stop() {
        listener?.stop()
        server.closeAll()
    }

    /// Whether any browser has the page open.
    package var isWatched: Bool { !viewers.isEmpty }

    // MARK: Content

    package func show(_ clusters: [StatusPageModel]) {
        let text = Array(JSONValue.object([.init("clusters", .array(clusters.map(\.json)))]).text().utf8)
        guard text != state else { return }
        state = text
        for viewer in viewers { send("state", state, viewer) }
    }

    /// Replaces the plots. `points`: by member, oldest first.
    package func show(plots points: [String: [ClusterRates]]) {
        plots = points.mapValues { $0.flatMap(\.record) }
        for viewer in viewers { send("plots", Self.text(plots), viewer) }
    }

    package func add(_ points: [String: ClusterRates]) {
        guard !points.isEmpty else { return }
        let (records, bytesMax) = (points.mapValues(\.record), PlotHistoryFile.pointsShown * ClusterRates.recordBytes)
        plots.merge(records) { Array(($0 + $1).suffix(bytesMax)) }
        for viewer in viewers { send("point", Self.text(records), viewer) }
    }

    private static func text(_ records: [String: [UInt8]]) -> [UInt8] {
        Array(JSONValue.object(records.map { .init($0.key, .string(Base64.encode($0.value))) }).text().utf8)
    }

    // MARK: Responses

    private final class Viewer: CallCancellationObserver {
        let call: ServerCall
        private let left: (Viewer) -> Void

        init(_ call: ServerCall, _ left: @escaping (Viewer) -> Void) {
            self.call = call
            self.left = left
        }

        func cancelled(_ call: ServerCall) { left(self) }
    }

    private func respond(_ request: HTTPRequest, _ call: ServerCall, _ peer: PeerIdentity) {
        guard let access else { return }
        switch access.authorize(request, peer, now: loop.now) {
        case .refused(let status, let reason): return refuse(call, status, reason)
        case .newSession(let cookie, let token):
            let headers = StatusPageHTML.common + [(name: "Location", value: "/#token=" + token), (name: "Set-Cookie", value: cookie)]
            return server.respond(call, status: 303, headers: headers, body: [])
        case .allowed: break
        }
        guard request.method == "GET" || request.method == "HEAD" else { return refuse(call, 405, "this page is read-only") }
        switch request.path {
        case "/": server.respond(call, status: 200, headers: StatusPageHTML.common + StatusPageHTML.headers, body: StatusPageHTML.html)
        case "/status.json":
            server.respond(
                call, status: 200, headers: StatusPageHTML.common + [(name: "Content-Type", value: "application/json")], body: state)
        case "/events" where request.method == "GET": follow(call)
        case let path where path.hasPrefix(ConsoleQuery.pathPrefix):
            guard access.isPersonal, let queryHandler else {
                return refuse(call, 403, "this needs your own identity; run: \(Remedy.show(.statusPage))")
            }
            run(request, call, queryHandler)
        // A browser that already has a session opened the one-time link again, so redirect it to the page.
        case StatusPageAccess.linkPath:
            server.respond(call, status: 303, headers: StatusPageHTML.common + [(name: "Location", value: "/")], body: [])
        default: refuse(call, 404, "not found; the available paths are /, /events and /status.json")
        }
    }

    private func run(_ request: HTTPRequest, _ call: ServerCall, _ handler: @escaping ConsoleQuery.Handler) {
        guard let query = ConsoleQuery(request) else { return refuse(call, 400, "invalid query") }
        guard runningQueries < Self.queriesMax else { return refuse(call, 429, "too many queries are running; try again") }
        runningQueries += 1
        let (mailbox, bound) = (loop.mailbox, EventLoopBound((page: self, call: call)))
        Task {
            let json: JSONValue
            do { json = try await handler(query) } catch { json = .object([.init("error", .string("\(error)"))]) }
            let body = Array(json.text().utf8)
            mailbox.post {
                let (page, call) = bound.value
                page.runningQueries -= 1
                let headers = StatusPageHTML.common + [(name: "Content-Type", value: "application/json")]
                page.server.respond(call, status: 200, headers: headers, body: body)
            }
        }
    }

    private func refuse(_ call: ServerCall, _ status: Int, _ reason: String) {
        let headers = StatusPageHTML.common + [(name: "Content-Type", value: "text/plain; charset=utf-8")]
        server.respond(call, status: status, headers: headers, body: Array((reason + "\n").utf8))
    }

    private func follow(_ call: ServerCall) {
        let viewer = Viewer(call) { [weak self] gone in self?.viewers.removeAll { $0 === gone } }
        server.startEndless(
            call, status: 200, headers: StatusPageHTML.common + [(name: "Content-Type", value: "text/event-stream; charset=utf-8")])
        server.observe(call, viewer)
        viewers.append(viewer)
        send("state", state, viewer)
        if !plots.isEmpty { send("plots", Self.text(plots), viewer) }
    }

    /// The compact JSON contains no line breaks, so it fits into one line.
    private func send(_ event: String, _ data: [UInt8], _ viewer: Viewer) {
        guard server.queuedBytes(viewer.call) < Self.waitingMax else { return }
        server.sendChunk(viewer.call, Array("event: \(event)\ndata: ".utf8) + data + [0x0a, 0x0a])
    }

    private func sendKeepAlive() {
        for viewer in viewers { server.sendChunk(viewer.call, Array("event: alive\ndata: {}\n\n".utf8)) }
        loop.schedule(after: Self.keepAliveInterval) { [weak self] in self?.sendKeepAlive() }
    }
}
