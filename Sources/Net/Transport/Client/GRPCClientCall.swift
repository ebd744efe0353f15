// One call on an outgoing connection, as its caller sees it. The loop's thread owns it.

import GRPC
import Primitives

/// Receives the results of a call: any number of messages, followed by exactly one `ended`.
package protocol GRPCCallReceiver: AnyObject {
    func message(_ bytes: RawSpan)
    /// Called when the send queue has drained.
    func writable()
    func ended(_ outcome: GRPCCallOutcome)
}

package struct GRPCCallOutcome: Sendable {
    package var status: GRPCStatus
    /// The server has certainly not started the call, so even a request that is not idempotent may be retried.
    package var notProcessed = false

    package init(_ status: GRPCStatus, notProcessed: Bool = false) {
        self.status = status
        self.notProcessed = notProcessed
    }
}

package struct GRPCCallHead {
    package var path: String
    /// The time until the deadline, in nanoseconds.
    package var timeout: Int64?
    package var metadata: [(name: String, value: [UInt8])] = []

    package init(path: String, timeout: Int64? = nil, metadata: [(name: String, value: [UInt8])] = []) {
        self.path = path
        self.timeout = timeout
        self.metadata = metadata
    }
}

package final class GRPCClientCall {
    /// When more bytes than this are queued, the sender should wait for `writable`.
    package static let highWater = 64 * 1024

    let connection: GRPCClientConnection
    var slot = -1
    var receiver: (any GRPCCallReceiver)?
    var deframer: GRPCDeframer
    var isGzip = false
    /// The bytes received while paused, whose flow-control credit has not been returned to the server yet.
    var withheld = 0
    private(set) var isPaused = false
    var sendingIsOver = false

    init(connection: GRPCClientConnection, receiver: any GRPCCallReceiver, receiveBytesMax: Int) {
        self.connection = connection
        self.receiver = receiver
        deframer = GRPCDeframer(messageBytesMax: receiveBytesMax)
    }

    /// Whether the call has ended, was cancelled, or was lost with its connection.
    package var isOver: Bool { receiver == nil }

    /// Queues messages that already have gRPC frame headers. Returns the number of queued bytes.
    @discardableResult
    package func send(framed bytes: [UInt8]) -> Int {
        guard !isOver, !sendingIsOver else { return 0 }
        return connection.send(self, bytes)
    }

    /// Half-closes the stream: the client sends no more messages.
    package func finishSending() {
        guard !isOver, !sendingIsOver else { return }
        connection.finishSending(self)
    }

    /// Ends the call at once. The receiver is not called any more.
    package func cancel() {
        guard !isOver else { return }
        receiver = nil
        connection.abandon(self)
    }

    /// Pauses or resumes receiving. While paused, the server can send at most one flow-control window; that data is still delivered.
    package func setPaused(_ pause: Bool) {
        guard pause != isPaused, !isOver else { return }
        isPaused = pause
        if !pause { connection.replenishWindow(self) }
    }

    func end(_ outcome: GRPCCallOutcome) {
        guard let receiver else { return }
        self.receiver = nil
        receiver.ended(outcome)
    }
}
