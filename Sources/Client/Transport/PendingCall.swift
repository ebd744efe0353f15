// One attempt of a call on the loop: it waits for a connection, runs on it, and ends. The loop's thread owns it.

import GRPC
import Linux
import Transport

/// Receives the results of a call, on the loop.
package protocol CallResponseSink: AnyObject {
    func message(_ bytes: RawSpan, of call: PendingCall)
    /// Called when some of the queued bytes were sent, with the number of bytes that still wait.
    func sendQueueChanged(_ bytes: Int)
    func ended(_ result: CallResult)
}

package final class PendingCall: GRPCCallReceiver {
    let id: UInt64
    let request: CallRequest
    let submitted: UInt64
    let sink: any CallResponseSink
    // The pool outlives its calls, because it ends them first.
    unowned let pool: ConnectionPool
    private(set) var link: EndpointConnection?
    private var call: GRPCClientCall?
    /// Messages that were sent before there was a connection.
    private var outbox: [[UInt8]] = []
    private var outboxEnds = false

    init(id: UInt64, _ request: CallRequest, sink: any CallResponseSink, pool: ConnectionPool) {
        self.id = id
        self.request = request
        self.sink = sink
        self.pool = pool
        submitted = pool.loop.now
    }

    var isWaiting: Bool { call == nil }

    /// Starts the call on this connection. Returns false if the connection accepts no more calls.
    func start(on connection: GRPCClientConnection, of link: EndpointConnection) -> Bool {
        var timeout: Int64?
        if !request.deadline.isNever { timeout = Int64(clamping: request.deadline.remaining) }
        let head = GRPCCallHead(path: request.path, timeout: timeout, metadata: request.metadata)
        guard let call = connection.start(head, self) else { return false }
        self.call = call
        self.link = link
        if let message = request.message {
            call.send(framed: message)
            call.finishSending()
        }
        for message in outbox { call.send(framed: message) }
        outbox = []
        if outboxEnds { call.finishSending() }
        return true
    }

    // MARK: Caller's operations

    /// Queues a framed message, and returns how many bytes are waiting to be sent.
    @discardableResult package func send(_ framed: [UInt8]) -> Int {
        if let call { return call.send(framed: framed) }
        outbox.append(framed)
        return outbox.reduce(0) { $0 + $1.count }
    }

    package func finishSending() {
        if let call { call.finishSending() } else { outboxEnds = true }
    }

    package func setPaused(_ pause: Bool) { call?.setPaused(pause) }

    /// Ends the attempt because of a local failure, such as a cancellation or a deadline.
    func end(_ status: GRPCStatus, detail: String) {
        call?.cancel()
        conclude(CallResult(status: status, notProcessed: call == nil, isLocal: true, detail: detail))
    }

    // MARK: Connection events

    package func message(_ bytes: RawSpan) { sink.message(bytes, of: self) }

    package func writable() { sink.sendQueueChanged(0) }

    package func ended(_ outcome: GRPCCallOutcome) {
        let status = isDeadlineReport(outcome.status) ? EtcdError.contextDeadlineExceeded : outcome.status
        conclude(CallResult(status: status, notProcessed: outcome.notProcessed))
    }

    /// A server that notices the deadline before this side does may reset the stream, or report the deadline as UNKNOWN.
    private func isDeadlineReport(_ status: GRPCStatus) -> Bool {
        status.code == .cancelled ? request.deadline.hasPassed : status.message == EtcdError.contextDeadlineExceeded.message
    }

    private func conclude(_ result: CallResult) {
        var result = result
        result.link = link?.index
        result.endpoint = link?.endpoint.text ?? ""
        pool.forget(self)
        sink.ended(result)
    }
}
