// Sends spans to an OpenTelemetry collector over OTLP/gRPC, in batches, on the main loop. While the collector is unavailable, spans are
// queued and the oldest are dropped on overflow, so that no request ever waits for the collector.

import CLI
import Compatibility
import CoveyClient
import GRPC
import Linux
import Primitives
import Protobuf

package final class TraceExporter {
    private static let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
    private static let batchMax = 512
    private static let waitingMax = 4096
    private static let interval: UInt64 = 5_000_000_000

    private let loop: EventLoop
    private let pool: ConnectionPool
    /// The encoded resource attributes, which identify this server.
    private let resource: Bytes
    private let report: (String, [(String, String)]) -> Void
    private var waiting: [Bytes] = []
    private var timer: TimerID?
    private var isSending = false
    private var hasFailed = false
    private var lastID: UInt64 = 0
    /// The number of dropped spans.
    private(set) var lostCount = 0

    /// `report` is called when the collector becomes unreachable, and when it recovers.
    init(
        to address: String, as resource: TraceAttributes, _ loop: EventLoop, report: @escaping (String, [(String, String)]) -> Void
    ) {
        self.loop = loop
        self.report = report
        var encoded: Bytes = []
        encoded.appendAttributes(1, resource)
        self.resource = encoded
        var configuration = ClientConfiguration(endpoints: [address])
        configuration.checksHealth = false
        pool = ConnectionPool(loop: loop, configuration, tls: nil)
    }

    func add(_ span: Bytes) {
        if waiting.count >= Self.waitingMax {
            waiting.removeFirst(Self.batchMax)
            lostCount += Self.batchMax
        }
        waiting.append(span)
        if waiting.count >= Self.batchMax, !hasFailed { return send() }
        if timer == nil { timer = loop.schedule(after: Self.interval) { [weak self] in self?.send() } }
    }

    /// Sends the queued spans without waiting for a full batch.
    package func send() {
        if let timer { loop.cancel(timer) }
        timer = nil
        guard !isSending, !waiting.isEmpty else { return }
        isSending = true
        let batch = Array(waiting.prefix(Self.batchMax))
        waiting.removeFirst(batch.count)
        var framed: Bytes = []
        let start = GRPCFraming.reserveHeader(in: &framed)
        framed += message(batch)
        GRPCFraming.setLength(headerAt: start, in: &framed)
        var request = CallRequest(path: Self.path, message: framed)
        request.deadline = .after(.seconds(10))
        lastID += 1
        pool.submit(lastID, request, TraceExportCompletion { [weak self] in self?.sent(batch, $0) })
    }

    private func sent(_ batch: [Bytes], _ status: GRPCStatus) {
        isSending = false
        if status.isOK {
            if hasFailed { report("trace export has recovered", [("lost-spans", "\(lostCount)")]) }
            hasFailed = false
            return waiting.count >= Self.batchMax ? send() : wait()
        }
        if [.unavailable, .deadlineExceeded, .resourceExhausted, .aborted].contains(status.code) {
            waiting.insert(contentsOf: batch, at: 0)
        } else {
            lostCount += batch.count
        }
        if !hasFailed { report("failed to export traces; queueing spans", [("error", status.message)]) }
        hasFailed = true
        wait()
    }

    private func wait() {
        guard timer == nil, !waiting.isEmpty else { return }
        timer = loop.schedule(after: Self.interval) { [weak self] in self?.send() }
    }

    /// ExportTraceServiceRequest, with one ResourceSpans that has one ScopeSpans.
    private func message(_ spans: [Bytes]) -> Bytes {
        var scope: Bytes = []
        scope.appendText(1, "covey")
        scope.appendText(2, ReleaseVersion.covey)
        var group: Bytes = []
        group.appendMessage(1, scope)
        for span in spans { group.appendMessage(2, span) }
        var all: Bytes = []
        all.appendMessage(1, resource)
        all.appendMessage(2, group)
        var request: Bytes = []
        request.appendMessage(1, all)
        return request
    }

    func close() { pool.close() }
}

private final class TraceExportCompletion: CallResponseSink {
    private let done: (GRPCStatus) -> Void

    init(_ done: @escaping (GRPCStatus) -> Void) { self.done = done }

    func message(_ bytes: RawSpan, of call: PendingCall) {}
    func sendQueueChanged(_ bytes: Int) {}
    func ended(_ result: CallResult) { done(result.status) }
}
