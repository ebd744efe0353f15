// Serves plain HTTP requests on the client port: version, health, metrics and the JSON gateway. CORS and the Host header check apply to all
// of them.

import API
import GRPC
import HTTP1
import JSON
import Linux
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

package final class HTTPService {
    package struct Settings: Sendable {
        /// The allowed CORS origins, or `*` for all.
        package var origins: [String] = ["*"]
        /// The host names that cleartext requests may use, or `*` for all.
        package var hosts: [String] = ["*"]
        package var gateway = true
        package var arguments: [String] = []

        package init() {}
    }

    // Unowned: the server's router leads here, and the API owns the server.
    private unowned let api: ClientAPI
    private unowned let server: HTTPServer
    package let gateway: JSONGateway
    private let settings: Settings
    /// The operator endpoints. Their responses have no CORS headers, so scripts on web pages cannot read them.
    package var operators: OperatorEndpoints?
    /// Whether clients are still kept out after the start. The metrics port responds meanwhile.
    package var isStarting = false
    /// Renders /metrics. `showsKeys`: include the metric families whose labels contain key prefixes.
    package var metrics: (_ showsKeys: Bool, _ done: @escaping (String) -> Void) -> Void = { $1("") }
    /// Called with the result of each check: the endpoint, the check, and whether it passed.
    package var onCheckResult: (_ type: String, _ check: String, _ ok: Bool) -> Void = { _, _, _ in }
    package private(set) var healthSuccesses: UInt64 = 0
    package private(set) var healthFailures: UInt64 = 0

    package init(_ api: ClientAPI, _ settings: Settings = Settings()) {
        self.api = api
        self.settings = settings
        server = api.server
        gateway = JSONGateway(api)
        server.router.http = { [unowned self] request, call, peer in serve(request, call, peer) }
        server.router.httpBodies = { [unowned self] request, call, peer in
            if settings.gateway, api.state.auth.isEnabled, let refusal = gateway.rejectionBeforeBody(request) {
                gateway.fail(call, refusal, crossOrigin(request))
            }
            return nil
        }
    }

    private func serve(_ request: HTTPRequest, _ call: ServerCall, _ peer: PeerIdentity) {
        if !peer.isTLS, !settings.hosts.contains("*"), !settings.hosts.isEmpty {
            let host = HTTPService.hostName(request.header("host") ?? "")
            if !settings.hosts.contains(host) { return respond(call, .misdirected(host: host), []) }
        }
        if let operators, request.path.hasPrefix(OperatorEndpoints.prefix) { return respond(call, operators.serve(request, peer), []) }
        let common = crossOrigin(request)
        if request.method == "OPTIONS" { return respond(call, PlainHTTPResponse(200, [], ""), common) }
        let path = request.path
        if path.hasPrefix("/"), case let clean = HTTPRequestTarget.cleaned(path), clean != path {
            let query = HTTPRequestTarget(request.target).map { $0.rawQuery.isEmpty ? "" : "?" + $0.rawQuery } ?? ""
            return respond(call, .moved(to: PercentEncoding.encode(clean.utf8, keeping: "/:@!$&'()*+,;=") + query, request.method), common)
        }
        if settings.gateway {
            if JSONGateway.isGatewayPath(path) { return gateway.serve(request, call, peer, common) }
            if path == "/v3" { return respond(call, .moved(to: "/v3/", request.method), common) }
        }
        if path == "/debug/vars" {
            return respond(call, request.method == "GET" ? variables(showsKeys: maySeeKeys(request, peer)) : .methodNotAllowed(), common)
        }
        observability(request, path, peer) { [unowned self] response in respond(call, response ?? .notFound, common) }
    }

    /// Serves the metrics listeners, which only offer health and metrics.
    package func serveObservability(_ request: HTTPRequest, _ call: ServerCall, from peer: PeerIdentity, on server: HTTPServer) {
        observability(request, request.path, peer) { response in
            let response = response ?? .notFound
            server.respond(call, status: response.status, headers: response.headers, body: Bytes(response.body.utf8))
        }
    }

    /// Completes with nil if there is no such endpoint.
    private func observability(_ request: HTTPRequest, _ path: String, _ peer: PeerIdentity, _ done: @escaping (PlainHTTPResponse?) -> Void)
    {
        func get(_ body: () -> PlainHTTPResponse) -> PlainHTTPResponse { request.method == "GET" ? body() : .methodNotAllowed() }
        switch path {
        case "/version": return done(get { .json(api.maintenance.versions) })
        case "/metrics":
            return metrics(maySeeKeys(request, peer)) {
                done(PlainHTTPResponse(200, [("Content-Type", "text/plain; version=0.0.4; charset=utf-8")], $0))
            }
        case "/health":
            guard request.method == "GET" else { return done(.methodNotAllowed()) }
            return health(request, done)
        case "/livez": return checks("livez", LivezReadyzCheck.live, request, done)
        case "/readyz": return checks("readyz", LivezReadyzCheck.ready, request, done)
        default:
            for (prefix, all) in [("/livez/", LivezReadyzCheck.live), ("/readyz/", LivezReadyzCheck.ready)] where path.hasPrefix(prefix) {
                guard let check = LivezReadyzCheck(rawValue: String(path.dropFirst(prefix.count))), all.contains(check) else {
                    return done(nil)
                }
                return checks(String(prefix.dropFirst().dropLast()), [check], request, done)
            }
            done(nil)
        }
    }

    /// Whether authentication is off, or the caller's token or certificate belongs to a user who may read all keys. Host certificates do
    /// not count, because an agent exposes what it reads to every user on its host.
    private func maySeeKeys(_ request: HTTPRequest, _ peer: PeerIdentity) -> Bool {
        var caller = Caller(request)
        caller.isGateway = false
        caller.commonName = peer.isHost ? nil : peer.commonName
        do throws(GRPCStatus) { return api.state.auth.allowsEverything(try api.state.identify(caller), .read) } catch { return false }
    }

    private func health(_ request: HTTPRequest, _ done: @escaping (PlainHTTPResponse?) -> Void) {
        let serializable = request.queryValues("serializable").last == "true"
        let exclude = request.queryValues("exclude")
        // Skip the linearizable read if another check already fails.
        let early = HealthEndpoint.reason(facts(nil), serializable: serializable, exclude: exclude)
        collectInputs(linearizable: !serializable && early == nil) { [unowned self] facts in
            let reason = HealthEndpoint.reason(facts, serializable: serializable, exclude: exclude)
            if reason == nil { healthSuccesses += 1 } else { healthFailures += 1 }
            done(HealthEndpoint.response(reason: reason))
        }
    }

    private func checks(
        _ type: String, _ checks: [LivezReadyzCheck], _ request: HTTPRequest, _ done: @escaping (PlainHTTPResponse?) -> Void
    ) {
        guard request.method == "GET" else { return done(.methodNotAllowed()) }
        let excluded = request.queryValues("exclude")
        let left = checks.filter { !excluded.contains($0.rawValue) }
        let verbose = !request.queryValues("verbose").isEmpty
        collectInputs(linearizable: left.contains(.linearizableRead)) { [unowned self] facts in
            for check in left { onCheckResult(type, check.rawValue, check.failure(facts) == nil) }
            done(LivezReadyzCheck.response(left, facts, verbose: verbose))
        }
    }

    private func collectInputs(linearizable: Bool, _ done: @escaping (HealthCheckInputs) -> Void) {
        guard linearizable else { return done(facts(nil)) }
        if isStarting { return done(facts("the member does not accept clients yet")) }
        // A read may succeed on a stalled member, for as long as it has applied everything, or take the whole timeout to fail.
        if let problem = api.member.stalls.problem { return done(facts(problem.healthMessage)) }
        api.member.reads.linearizable { [unowned self] failure in done(facts(failure?.message)) }
    }

    private func facts(_ linearizableRead: String?) -> HealthCheckInputs {
        let alarms: [HealthCheckInputs.AlarmKind] = api.state.alarms.list().map { alarm in
            alarm.type == .nospace ? .noSpace : alarm.type == .corrupt ? .corrupt : .unknown
        }
        let stopped = api.member.isStopped ? EtcdError.stopped.message : nil
        return HealthCheckInputs(
            alarms: alarms, hasLeader: api.member.hasLeader, isLearner: api.member.raft.isLearner, serializableRead: stopped,
            linearizableRead: stopped ?? linearizableRead)
    }

    private static func redacting(_ flags: [String], in arguments: [String]) -> [String] {
        zip([""] + arguments, arguments).map { previous, argument in
            if flags.contains(String(previous.drop { $0 == "-" })) { return "REDACTED" }
            return flags.first { argument.drop { $0 == "-" }.hasPrefix($0 + "=") }.map { "--\($0)=REDACTED" } ?? argument
        }
    }

    private func variables(showsKeys: Bool) -> PlainHTTPResponse {
        var writer = JSONWriter()
        writer.beginArray()
        // --access-log-prefixes is the only flag that contains keys.
        let hidden = ["discovery-user", "discovery-password"] + (showsKeys ? [] : ["access-log-prefixes"])
        for argument in Self.redacting(hidden, in: settings.arguments) { writer.string(argument) }
        writer.endArray()
        let arguments = String(decoding: writer.bytes, as: UTF8.self)
        let id = api.member.identity.member
        let role =
            switch api.member.raft.role {
            case .follower: "StateFollower"
            case .preCandidate: "StatePreCandidate"
            case .candidate: "StateCandidate"
            case .leader: "StateLeader"
            }
        let progress = api.member.raft.peerStatus.map { peer in
            "\"\(peer.id)\":{\"match\":\(peer.match),\"next\":\(peer.next),\"state\":\"\(peer.state)\"}"
        }
        let raft =
            "{\"id\":\"\(id)\",\"term\":\(api.member.raft.term),\"vote\":\"\(api.member.raft.vote)\","
            + "\"commit\":\(api.member.raft.commitIndex),"
            + "\"lead\":\"\(api.member.raft.leader)\",\"raftState\":\"\(role)\",\"applied\":\(api.state.appliedIndex),"
            + "\"progress\":{\(progress.joined(separator: ","))}}"
        return PlainHTTPResponse(
            200, [("Content-Type", "application/json; charset=utf-8")],
            "{\n\"cmdline\": \(arguments),\n\"file_descriptor_limit\": \(FileDescriptorLimit.current),\n"
                + "\"memstats\": {\"Sys\":\(CurrentProcess.bytes(.resident) ?? 0)},\n\"raft.status\": \(raft)\n}\n")
    }

    private func crossOrigin(_ request: HTTPRequest) -> [(name: String, value: String)] {
        let origin: String
        if settings.origins.contains("*") {
            origin = "*"
        } else if let asked = request.header("origin"), settings.origins.contains(asked) {
            origin = asked
        } else {
            return []
        }
        return [
            ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
            ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
            ("Access-Control-Allow-Origin", origin),
        ]
    }

    private func respond(_ call: ServerCall, _ response: PlainHTTPResponse, _ common: [(name: String, value: String)]) {
        server.respond(
            call, status: response.status, headers: common + response.headers, body: Bytes(response.body.utf8))
    }

    /// The host name without port and brackets.
    private static func hostName(_ host: String) -> String {
        if host.hasPrefix("[") { return String(host.dropFirst().prefix { $0 != "]" }) }
        return String(host.prefix { $0 != ":" })
    }
}
