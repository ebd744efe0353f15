// Tracks one connection's resources and frees them on request; see `HTTPServer.evictConnections` and `reserve`.

import GRPC
import HTTP2
import Primitives

extension ServerConnection {
    /// The activity of a connection, which determines its eviction order.
    enum Activity {
        /// The connection has never made a request.
        case none
        /// No call is open on the connection.
        case idle
        case calls
    }

    /// The connection's activity, and roughly since when. An unused connection keeps its opening time, even if it sends stray bytes.
    var use: (use: Activity, since: UInt64) {
        switch wire {
        case .unknown: (.none, openedAt)
        case .http1(let exchange):
            exchange.isResponding ? (.calls, lastRead) : exchange.hasResponded ? (.idle, lastRead) : (.none, openedAt)
        case .http2(let session):
            session.openStreams > 0 ? (.calls, lastRead) : session.highestStreamID > 0 ? (.idle, lastRead) : (.none, openedAt)
        }
    }

    /// Closes the connection to free its descriptor. HTTP/2 clients get a GOAWAY, so they know that no call was lost.
    func evict() {
        if case .http2(let session) = wire {
            session.goAway(HTTP2ErrorCode.noError)
            flush()
        }
        close()
    }

    // MARK: Incomplete messages

    /// Fails messages and bodies that take too long to arrive. This runs once a second and starts timing a message only when it finds it
    /// incomplete, so that messages that arrive in one chunk cost nothing.
    func expireArrivals(_ now: UInt64) {
        unfinishedSince = .max
        switch wire {
        case .unknown: break
        case .http1(let exchange): if let since = exchange.bodySince { unfinishedSince = since }
        case .http2(let session):
            guard session.openStreams > 0 else { return }
            for slot in 0..<session.slotCount {
                let (since, held) = session.withStream(slot) { stream -> (UInt64, Int) in
                    guard stream.isArriving else {
                        stream.arrivingSince = 0
                        return (0, 0)
                    }
                    if stream.arrivingSince == 0 { stream.arrivingSince = now }
                    return (stream.arrivingSince, stream.inbound.count)
                }
                if since == 0 { continue }
                unfinishedSince = min(unfinishedSince, since)
                if now > since + server.limits.arrivalTime(held) { dropArriving(slot, session, isLate: true) }
            }
        }
    }

    /// Fails every request whose message or body is incomplete, to free its memory.
    func dropUnfinished() {
        switch wire {
        case .unknown: break
        case .http1(let exchange): exchange.dropBody()
        case .http2(let session):
            for slot in 0..<session.slotCount where session.withStream(slot, { $0.isArriving && !$0.inbound.isEmpty }) {
                dropArriving(slot, session, isLate: false)
            }
        }
    }

    private func dropArriving(_ slot: Int, _ session: ServerSession, isLate: Bool) {
        let held = session.withStream(slot) { stream in
            defer { stream.inbound = [] }
            return stream.inbound.count
        }
        server.release(held, of: self)
        refuse(
            slot, session,
            isLate
                ? GRPCStatus(.deadlineExceeded, "timed out waiting for the complete request")
                : GRPCStatus(.resourceExhausted, "the server is buffering too many incomplete requests; this one was dropped as too slow"))
    }
}

extension HTTPServer.Limits {
    /// The time limit for receiving a message or body, given the number of bytes received so far.
    func arrivalTime(_ bytes: Int) -> UInt64 { arrivalTimeout + UInt64(bytes >> 14) * 1_000_000_000 }
}

extension ServerStream {
    /// Whether bytes are expected: the rest of a message, or the only message of a unary call.
    fileprivate var isArriving: Bool { isOpen && !remoteEnded && trailers == nil && (tag == 0 || !inbound.isEmpty) }
}
