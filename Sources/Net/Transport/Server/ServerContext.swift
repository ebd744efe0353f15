// The state that the HTTP/1.1 and HTTP/2 code shares with its server and its connection. It refers to neither, so that code runs without
// a socket.

import HTTP1
import HTTP2
import Linux
import Primitives

/// Shared by all connections of one loop.
final class ServerContext {
    let loop: EventLoop
    let router: GRPCRouter
    let limits: ServerLimits
    let metrics = CallMetrics()
    let budget: BufferBudget
    let deadlines: DeadlineTimer
    let bufferPool = ResponseBufferPool()
    let streamBudget = StreamMemoryBudget()
    var observeHead: ((HeaderFieldList) -> Void)?
    /// Set on an I/O thread, which relays its calls to the main server.
    var relay: IOLoop?
    /// The connections to flush, each at most once.
    var dirty = Deque<Int32>()
    /// The last loop iteration whose end-of-iteration flush has run.
    var flushedIteration: UInt64 = .max
    private var cachedDate = (second: -1, text: "")

    init(loop: EventLoop, router: GRPCRouter, limits: ServerLimits) {
        (self.loop, self.router, self.limits) = (loop, router, limits)
        budget = BufferBudget(limits)
        deadlines = DeadlineTimer(loop)
    }

    func markDirty(_ connection: ConnectionState) {
        guard !connection.isDirty else { return }
        connection.isDirty = true
        dirty.append(connection.identity.index)
        requestFlush()
    }

    /// Requests another loop iteration if this one's flush has already run, so that output from a later hook does not wait for an event.
    func requestFlush() { if flushedIteration == loop.iterations { loop.iterateAgain() } }

    /// The value of the Date header, which is computed once a second.
    var date: String {
        let second = Int(Clock.wall() / 1_000_000_000)
        if second != cachedDate.second { cachedDate = (second, HTTPDate.text(second)) }
        return cachedDate.text
    }
}

struct ConnectionIdentity: Sendable {
    let index: Int32
    /// Each connection has its own range of serial numbers, so a `ServerCall` that outlives its connection never matches a call of the
    /// next connection with the same index.
    let firstSerial: UInt64
    var peer: PeerIdentity
    var allowsGRPC = true
    var allowsHTTP = true
}

final class ConnectionState {
    var identity: ConnectionIdentity
    let account = BufferBudget.Account()
    var lastRead: UInt64
    /// The bytes that the kernel had not accepted at the last write.
    var backlogBytes = 0
    var isDirty = false
    var closesAfterFlush = false
    var isClosed = false

    init(_ identity: ConnectionIdentity, now: UInt64) { (self.identity, lastRead) = (identity, now) }
}
