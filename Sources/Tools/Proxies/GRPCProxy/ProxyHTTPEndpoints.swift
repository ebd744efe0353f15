// The proxy's HTTP endpoints: the cluster's health as seen through the proxy, a member's metrics, and the proxy's own metrics.
//
//   /health          a read through the cluster              /metrics         of one of the members
//   /proxy/health    the same and a watch, through this      /proxy/metrics   of this process
//                    proxy's own advertised address

import CoveyClient
import GRPC
import HTTP1
import JSON
import Linux
import Primitives
import Protobuf
import RaftTransport
import Transport

final class ProxyHTTPEndpoints {
    private static let healthKey = Array("a".utf8)

    private let proxy: GRPCProxy
    /// A client for the proxy's own advertised address, used by /proxy/health; nil if no address is advertised.
    private let own: GRPCProxy?
    private let http: HTTP1Client
    /// The URLs of the members.
    var urls: [String]
    private let metrics: ProxyMetrics

    init(_ proxy: GRPCProxy, own: GRPCProxy?, _ http: HTTP1Client, _ urls: [String], _ metrics: ProxyMetrics) {
        self.proxy = proxy
        self.own = own
        self.http = http
        self.urls = urls
        self.metrics = metrics
    }

    /// Serves one HTTP request. `server` is the server that received it: the main one, or the one for --metrics-addr.
    func serve(_ request: HTTPRequest, _ call: ServerCall, on server: HTTPServer) {
        func respond(_ response: PlainHTTPResponse) {
            let body = request.method == "HEAD" ? [] : Array(response.body.utf8)
            server.respond(call, status: response.status, headers: response.headers, body: body)
        }
        guard request.method == "GET" || request.method == "HEAD" else { return respond(.methodNotAllowed()) }
        switch request.path {
        case "/health": health(through: proxy) { respond(Self.health($0)) }
        case "/proxy/health":
            guard let own else { return respond(Self.health("no connection to proxy")) }
            health(through: own) { reason in
                if let reason { return respond(Self.health(reason)) }
                Self.watches(own) { respond(Self.health($0)) }
            }
        case "/metrics":
            // Do not relay a member's metrics to a namespaced client: they reveal the key prefixes of all tenants.
            guard proxy.namespace == nil else { return respond(.text(403, "a proxy with --namespace serves only /proxy/metrics")) }
            relay(respond)
        case "/proxy/metrics": respond(Self.metrics(metrics.render()))
        default: respond(.notFound)
        }
    }

    // MARK: Health

    private func health(through proxy: GRPCProxy, _ done: @escaping (_ reason: String?) -> Void) {
        proxy.call(RPC.KV.range, RangeRequest(key: Self.healthKey), seconds: 1) { response in
            switch response {
            // "Permission denied" also proves that the cluster works.
            case .success, .failure(EtcdError.permissionDenied): done(nil)
            case .failure(let status): done("GET ERROR:\(status.message)")
            }
        }
    }

    private static func watches(_ proxy: GRPCProxy, _ done: @escaping (_ reason: String?) -> Void) {
        let id = proxy.nextID()
        let create = WatchRequest(requestUnion: .createRequest(WatchCreateRequest(key: healthKey)))
        var request = CallRequest(path: RPC.Watch.watch.path)
        request.deadline = .after(.seconds(3))
        proxy.pool.submit(
            id, request,
            FirstMessageSink { came in
                proxy.pool.cancel(id)
                done(came ? nil : "WATCH TIMEOUT")
            })
        proxy.pool.call(id)?.send(GRPCProxy.framed(create))
    }

    private static func health(_ reason: String?) -> PlainHTTPResponse {
        let body = JSONValue.object([
            .init("health", .string(reason == nil ? "true" : "false")), .init("reason", .string(reason ?? "")),
        ])
        var response = PlainHTTPResponse.json(body.text())
        if reason != nil { response.status = 503 }
        return response
    }

    // MARK: Metrics

    private static func metrics(_ text: String) -> PlainHTTPResponse {
        PlainHTTPResponse(200, [("Content-Type", "text/plain; version=0.0.4; charset=utf-8")], text)
    }

    /// Relays /metrics from the first member that responds.
    private func relay(_ response: @escaping (PlainHTTPResponse) -> Void) {
        PeerHTTPClient.start(PeerRequest(urls, "/metrics"), http) { result in
            guard case .success(let page) = result, page.status == 200 else { return response(.text(500, "Internal server error")) }
            response(Self.metrics(String(decoding: page.body, as: UTF8.self)))
        }
    }
}

/// Calls `done` once: with true at the first message, or with false if the call ends without one.
private final class FirstMessageSink: CallResponseSink {
    private var done: ((Bool) -> Void)?

    init(_ done: @escaping (Bool) -> Void) { self.done = done }

    func message(_ bytes: RawSpan, of call: PendingCall) { complete(true) }
    func sendQueueChanged(_ bytes: Int) {}
    func ended(_ result: CallResult) { complete(false) }

    private func complete(_ came: Bool) {
        let completion = done
        done = nil
        completion?(came)
    }
}
