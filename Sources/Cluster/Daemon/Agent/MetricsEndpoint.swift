// The pages of the agent's unauthenticated port: its own metrics followed by its member's, the webhook's receipts (ADR 34), the
// encrypted CAs (ADR 50), and the connectors' bulletins (ADR 55).

import AgentProtocol
import Crypto
import HTTP1
import Host
import IO
import Linux
import Protobuf
import Rules
import Transport

/// Used only on the loop's thread.
final class MetricsEndpoint {
    private let server: HTTPServer
    private let metrics: AgentMetrics
    private let receipts: WebhookReceiptPage
    private let paths: ClusterPaths
    private let http: MemberHTTPClient
    private let mailbox: EventLoopMailbox
    /// These calls share one request to the member, so that callers cannot multiply its load.
    private var waiting: [ServerCall] = []
    private static let waitingMax = 32

    init(_ loop: EventLoop, _ server: HTTPServer, _ metrics: AgentMetrics, _ receipts: WebhookReceiptPage, _ paths: ClusterPaths) {
        self.paths = paths
        (self.server, self.metrics, self.receipts) = (server, metrics, receipts)
        (http, mailbox) = (MemberHTTPClient(lazilyOn: loop, .none), loop.mailbox)
    }

    func handle(_ call: ServerCall, method: String, target: String) {
        switch (method, target) {
        case ("GET", _) where target.prefix { $0 != "?" } == "/metrics": scrape(call)
        case ("GET", WebhookReceiptPage.path): respond(call, Array(receipts.text.utf8), type: "application/json")
        case ("GET", SharedCAs.httpPath): sendSharedCAs(call)
        case ("GET", _) where target.hasPrefix(AgentPB.ConnectorBulletin.path):
            sendBulletin(call, connector: String(target.dropFirst(AgentPB.ConnectorBulletin.path.count)))
        default: respond(call, Array("see /metrics\n".utf8), status: 404)
        }
    }

    private func sendSharedCAs(_ call: ServerCall) {
        do { respond(call, try SharedCAs.published(inRecordAt: paths.recordCopy), type: "application/octet-stream") } catch {
            respond(call, Array("the cluster record cannot be read\n".utf8), status: 503)
        }
    }

    private func sendBulletin(_ call: ServerCall, connector: String) {
        do {
            let record = try ClusterRecord(payload: AgentPB.SignedRecord(decoding: FileSystem.read(paths.recordCopy)).payload)
            let bundle = try FileSystem.readIfExists("\(paths.tls)/\(CARole.client.bundle)")
            let ca = try bundle.map { try Certificate.chain(pem: $0)[0].pem } ?? []
            respond(
                call, AgentPB.ConnectorBulletin(of: record, forConnector: connector, ca: ca).encoded(), type: "application/octet-stream")
        } catch { respond(call, Array("this host has no usable cluster record\n".utf8), status: 503) }
    }

    private func scrape(_ call: ServerCall) {
        guard let port = metrics.observation?.metricsPort else { return respond(call, Array(metrics.text.utf8)) }
        guard waiting.count < Self.waitingMax else { return respond(call, Array("too many requests\n".utf8), status: 503) }
        waiting.append(call)
        guard waiting.count == 1 else { return }
        Task { [http, mailbox, metrics, bound = EventLoopBound(self)] in
            var member: [UInt8]?
            if case .success(let page) = await http.send("127.0.0.1", port, "/metrics", isTLS: false, timeoutSeconds: 2), page.status == 200
            {
                member = PublicMemberMetrics.filter(page.body)
            }
            metrics.recordMemberScrape(succeeded: member != nil)
            let body = Array(metrics.text.utf8) + (member ?? [])
            mailbox.post { bound.value.finish(body) }
        }
    }

    private func finish(_ body: [UInt8]) {
        let calls = waiting
        waiting = []
        for call in calls { respond(call, body) }
    }

    private func respond(_ call: ServerCall, _ body: [UInt8], status: Int = 200, type: String = AgentMetrics.contentType) {
        server.respond(call, status: status, headers: [("Content-Type", type)], body: body)
    }
}
