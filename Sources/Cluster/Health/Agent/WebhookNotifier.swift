// Posts health changes and unattended operations to the URL in /etc/covey/webhook.url. It needs no quorum (ADR 34).

import AgentProtocol
import BackupTargets
import Host
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

private var monotonicSeconds: Int64 { Int64(Clock.monotonic() / 1_000_000_000) }

/// The receipts that this host shows to the others.
final class WebhookReceiptPage: Sendable {
    static let path = "/webhook-receipts"
    /// Nil without a webhook.
    private let receipts = Mutex<[WebhookQueue.Receipt]?>(nil)

    func publish(_ current: [WebhookQueue.Receipt]?) { receipts.withLock { $0 = current } }

    var text: String {
        guard let current = receipts.withLock({ $0 }) else { return JSONValue.null.text() }
        return JSONValue.array(current.map { $0.json(at: monotonicSeconds) }).text()
    }
}

struct WebhookNotifier: Controller {
    private let agent: HostActor
    private let metrics: AgentMetrics
    private let page: WebhookReceiptPage
    private let http: MemberHTTPClient
    private let host: String
    private let file: String
    private var queue = WebhookQueue()
    private var lastPoll: UInt64 = 0
    /// The ID and state of the record's operation; nil before the record was first read.
    private var lastOperation: [String]?
    private var retryAt: Int64 = 0
    private var deliveryFailure: String?
    private var loggedFailure: String?
    /// Since when the file is invalid, or a message has failed that no other host has delivered either.
    private var stuckSince: Int64?
    private static let timeoutSeconds: Int64 = 30

    init(_ loop: EventLoop, _ agent: HostActor, _ metrics: AgentMetrics, _ page: WebhookReceiptPage, host: String, root: String) {
        (self.agent, self.metrics, self.page, self.host) = (agent, metrics, page, host)
        (http, file) = (MemberHTTPClient(lazilyOn: loop, .none), root + "/etc/covey/webhook.url")
    }

    mutating func runRound() async -> Duration {
        let failure = await poll()
        if let failure, failure != loggedFailure { agent.environment.events.warn("the webhook fails: \(failure)") }
        loggedFailure = failure
        metrics.recordWebhook(isFailing: failure != nil)
        let isStuck = failure != nil && (deliveryFailure == nil || !queue.pending.isEmpty)
        stuckSince = isStuck ? stuckSince ?? monotonicSeconds : nil
        let lasting = stuckSince.flatMap { monotonicSeconds - $0 >= Self.timeoutSeconds ? failure : nil }
        await agent.run { $0.measurements.webhookFailure = lasting }
        return .seconds(1)
    }

    /// Returns what is wrong with the webhook.
    private mutating func poll() async -> String? {
        let (configured, operation) = await agent.run { [file] host in
            (Result { try Webhook(file: file) }, host.machine.knownRecord?.operation)
        }
        guard case .success(let webhook?) = configured, let observation = metrics.observation, let report = observation.report else {
            (queue, lastOperation, deliveryFailure) = (WebhookQueue(), nil, nil)
            page.publish(nil)
            if case .failure(let error) = configured { return "\(error)" }
            return nil
        }
        defer { page.publish(queue.receipts) }
        observeHealth(observation, report)
        observeOperation(operation ?? AgentPB.Operation(), cluster: report.name)
        guard !queue.pending.isEmpty, monotonicSeconds >= retryAt else { return deliveryFailure }
        let peers = await receipts(of: report.rows.filter { $0.isMember && $0.host.name != host }.map(\.host))
        guard let event = queue.next(on: host, peers: peers, at: monotonicSeconds) else { return deliveryFailure }
        deliveryFailure = await runBlocking { webhook.post(json: event.body.text()) }
        if deliveryFailure == nil { queue.delivered(event, at: monotonicSeconds) } else { retryAt = monotonicSeconds + 5 }
        return deliveryFailure
    }

    private mutating func observeHealth(_ observation: ClusterObservation, _ report: ClusterReport) {
        // An open status page causes more polls, which must not shorten the time that a state has to last.
        guard observation.at >= lastPoll + 4_500_000_000 else { return }
        lastPoll = observation.at
        let findings = report.findings
        let problems = Set(findings.map(\.id.code.name)).sorted()
        let state = "\(report.level.name) \(report.votersHealthy)/\(report.voters)"
        let details: [JSONValue.Member] = [
            .init("level", .string(report.level.name)), .init("problems", .array(problems.map { .string($0) })),
            .init("reasons", .array(report.reasons.map { .string($0) })), .init("service", .string(report.service.rawValue)),
            .init("findings", .array(findings.map { $0.json(file: report.file) })),
        ]
        let lines = findings.prefix(5).map { $0.headline(file: report.file) }
        let text = ([state] + lines).joined(separator: "; ")
        let message = body(.health, cluster: report.name, text: text, details)
        let subjects = findings.map { "\($0.id.code.name)@\($0.id.host ?? "*")" }.sorted()
        // A message that announces a repair must be followed by another if the agents give up.
        let key = [state] + subjects + (findings.contains(where: \.isLeftToRepair) ? ["repairing"] : [])
        queue.observeHealth(key: key.joined(separator: " "), body: message, at: monotonicSeconds)
    }

    private mutating func observeOperation(_ operation: AgentPB.Operation, cluster: String) {
        let isOpen = operation.state == "open"
        let state = !isOpen ? operation.state : operation.outcome.isEmpty ? "started" : "stopped"
        defer { lastOperation = [operation.id, state] }
        guard operation.isOwnedByAgent, lastOperation.map({ $0 != [operation.id, state] }) ?? isOpen else { return }
        let details: [JSONValue.Member] = [
            .init("operation", .string(operation.id)), .init("kind", .string(operation.kind)), .init("state", .string(state)),
            .init("arguments", .array(operation.arguments.map { .string($0) })), .init("outcome", .string(operation.outcome)),
        ]
        let name = ([operation.kind] + operation.arguments).joined(separator: " ")
        let text = "unattended \(name): \(state)" + (operation.outcome.isEmpty ? "" : " (\(operation.outcome))")
        let message = body(.operation, cluster: cluster, text: text, details)
        queue.observeOperation(id: operation.id, state: state, body: message, at: monotonicSeconds)
    }

    private func body(_ kind: WebhookQueue.Kind, cluster: String, text: String, _ details: [JSONValue.Member]) -> JSONValue {
        let common: [JSONValue.Member] = [
            .init("schemaVersion", .number(1)), .init("event", .string(kind.rawValue)), .init("cluster", .string(cluster)),
            .init("host", .string(host)), .init("time", .number(Clock.wall() / 1_000_000_000)),
            .init("text", .string("Cluster \(cluster), seen from \(host): \(text)")),
        ]
        return .object(common + details)
    }

    private func receipts(of hosts: [Inventory.Host]) async -> [String: [WebhookQueue.Receipt]] {
        let responses = await hosts.concurrentMap { [http] in
            await http.send($0.address, $0.instance.metricsPort, WebhookReceiptPage.path, isTLS: false, timeoutSeconds: 2)
        }
        var found: [String: [WebhookQueue.Receipt]] = [:]
        for case (let peer, .success(let page)) in zip(hosts, responses) where page.status == 200 && page.body.count < 65_536 {
            found[peer.name] = page.json?.array?.compactMap { WebhookQueue.Receipt($0, at: monotonicSeconds) }
        }
        return found
    }
}
