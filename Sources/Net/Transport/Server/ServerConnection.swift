// One accepted connection: a socket, which also does TLS, and the protocol that the first bytes (or ALPN) select.
//
//     socket -> HTTP/2 session -> calls        responses -> session -> one write per loop iteration -> socket
//            -> HTTP/1.1 parser -> requests
//
// While output is waiting for the peer, no more is pulled from the session, and if much is waiting the socket is not read either. A peer
// that does not read therefore costs a bounded amount of memory.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives

final class ServerConnection: SocketOwner, ServerCallTransport {
    enum WireProtocol {
        /// No bytes have arrived yet.
        case unknown
        case http2(ServerSession)
        case http1(HTTP1Exchange)
    }

    // The server outlives its connections, because it closes them first.
    private unowned(unsafe) var owner: HTTPServer
    var server: HTTPServer { unsafe owner }
    /// Queued output above this size is sent before the end of the loop iteration.
    private static let earlyFlushBytes = 128 << 10

    let index: Int32
    private var socket: ServerSocket
    var peer: PeerIdentity
    var allowsGRPC = true
    var allowsHTTP = true
    var isDirty = false

    var wire = WireProtocol.unknown
    private var firstBytes: [UInt8] = []
    private(set) var isClosed = false
    private var closesAfterFlush = false
    /// All output has been sent, and the socket lingers until the peer has read it.
    private var isEnding = false
    /// Decides whether to admit the peer once TLS is established. Incoming data is buffered until it has decided.
    var admission: HTTPServer.Admission?
    private var isHeld = false
    private var heldBytes: [UInt8] = []
    /// Requests that were read but deferred, because the connection has used up its time slice (`FairScheduler`).
    private var postponed: (bytes: [UInt8], start: Int) = ([], 0)
    private var sliceUsage: (iteration: UInt64, began: UInt64) = (0, 0)
    private var waitsForSlice = false
    /// On an I/O thread: the bytes of this connection's events that the main server has not processed yet.
    var pendingEventBytes = 0
    /// The method of the last call, for reporting what exceeded the time slice.
    var lastRoute: Int32 = -1
    /// The ID of this connection in the server's `ClientCertificateObserver`.
    private var certificateNumber: Int?
    /// The size of incomplete messages and bodies, and the arrival time of the oldest as of the last check.
    var unfinishedBytes = 0
    var unfinishedSince = UInt64.max
    var largeMessages = LargeMessageLimiter()
    /// The response bytes that the peer has not read, as of the last write.
    var unsentBytes = 0
    let openedAt: UInt64
    private(set) var lastRead: UInt64
    private var pingSentAt: UInt64 = 0
    private var lastPing: UInt64 = 0
    private var pingStrikes = 0
    /// The session's `sendCount` at the last ping, used to detect whether data was sent between two pings.
    private var sendCountAtPing: UInt64 = 0

    /// The serial number of the last request. Each connection has its own range, so a `ServerCall` that outlives its connection never
    /// matches a call of the next connection with the same index.
    private var serial: UInt64
    let firstSerial: UInt64

    var load: ConnectionTrafficCounters {
        let last = session.map { $0.nextSerial - 1 } ?? serial
        return ConnectionTrafficCounters(calls: last - firstSerial, receivedBytes: socket.receivedBytes, sentBytes: socket.sentBytes)
    }

    var transferred: UInt64 { socket.receivedBytes &+ socket.sentBytes }
    private var transferredBefore: UInt64 = 0

    func takeTransferred() -> UInt64 {
        defer { transferredBefore = transferred }
        return transferred &- transferredBefore
    }

    init(server: HTTPServer, index: Int32, _ accepted: AcceptedSocket) {
        unsafe owner = server
        self.index = index
        serial = server.nextSerials()
        firstSerial = serial
        openedAt = server.loop.now
        lastRead = openedAt
        peer = PeerIdentity(address: Socket.peer(accepted.descriptor)?.description ?? "", isTLS: accepted.tls != nil)
        if !peer.address.hasPrefix("/") { Socket.prepare(accepted.descriptor) }
        socket = ServerSocket(accepted, number: index, loop: server.loop, input: server.input)
    }

    func start() throws(SystemError) { try socket.start(self) }

    /// Detaches the socket from this loop (`ConnectionMigration`). Returns nil if an operation in progress prevents the move.
    func detach(_ proxied: ConnectionProxy) -> AcceptedSocket? {
        guard !isClosed, !isEnding, !closesAfterFlush, !isHeld, !isDirty, let released = socket.release() else { return nil }
        proxied.certificateNumber = certificateNumber.take()
        proxied.transferred = (transferred, transferredBefore)
        return released
    }

    func attach(_ server: HTTPServer, _ released: AcceptedSocket) {
        unsafe owner = server
        socket = ServerSocket(released, number: index, loop: server.loop, input: server.input)
        do throws(SystemError) { try start() } catch { return close() }
        server.noteDeadline(expireDeadlines(server.loop.now))
        (sliceUsage, waitsForSlice) = ((0, 0), false)
        readAgain()
    }

    var session: ServerSession? {
        if case .http2(let session) = wire { session } else { nil }
    }

    // MARK: The socket

    func mayRead() -> Bool {
        guard shouldPauseReading else { return true }
        // The next flush removes the read interest.
        server.markDirty(self)
        return false
    }

    func received(_ bytes: RawSpan) {
        lastRead = server.loop.now
        server.markDirty(self)
        if bytes.byteCount == 0 || isEnding || isClosed { return }
        if isHeld { heldBytes.append(bytes) } else { deliver(bytes) }
    }

    func canSendMore() { if !isClosed { server.markDirty(self) } }

    func handleSocketEvent(_ event: SocketEvent) {
        if isClosed { return }
        server.markDirty(self)
        switch event {
        case .cleartext: peer.isTLS = false
        case .secured(let peer): secured(peer)
        case .refused(let reason, let serverName):
            closesAfterFlush = true
            server.observeRejection?(peer.address, serverName, reason)
        case .tlsEnded: closesAfterFlush = true
        case .inputEnded: endOfInput()
        case .distrusted:
            // This is a CA rotation, not a compromise: open calls get a second to finish, and the client reconnects with a new certificate.
            announceDrain(GRPCStatus(.unavailable, "the CA of this client's certificate is no longer trusted"))
        case .gone: close()
        }
    }

    /// Called when the peer has closed its side. An HTTP/1.1 request still gets its response. HTTP/2 calls end, because the client can no
    /// longer send flow-control updates.
    private func endOfInput() {
        switch wire {
        case .http1(let exchange): exchange.endOfInput()
        default: closesAfterFlush = true
        }
    }

    private func secured(_ other: TLSHandshakeResult) {
        peer.commonName = other.commonName
        peer.issuer = other.issuer
        peer.hostName = other.hostName
        if let observer = server.certificateObserver, let certificate = other.certificate {
            certificateNumber = observer.began(certificate, from: peer.address)
        }
        if other.applicationProtocol == "h2" { startHTTP2() }
        if let admission { requestAdmission(admission) }
    }

    private func requestAdmission(_ admission: HTTPServer.Admission) {
        isHeld = true
        self.admission = nil
        admission(peer) { [weak self] isAdmitted in
            guard let self, !isClosed, isHeld else { return }
            isHeld = false
            server.markDirty(self)
            if !isAdmitted { return close() }
            let bytes = heldBytes
            heldBytes = []
            if !bytes.isEmpty { deliver(bytes.rawSpan) }
        }
    }

    private func deliver(_ bytes: RawSpan) {
        switch wire {
        case .http2 where hasPostponed: postponed.bytes.append(bytes)
        case .http2(let session):
            guard let at = deliver(bytes, from: 0, to: session) else { return }
            postponed = ([UInt8](bytes.extracting(at..<bytes.byteCount)), 0)
            readAgain()
        case .http1(let exchange): exchange.receive(bytes)
        case .unknown: sniff(bytes)
        }
    }

    /// Feeds requests to the session. Large responses are flushed before the next request is read, while they are still in the CPU cache
    /// and so that their memory can be reused. Returns the offset at which to resume in a later iteration; nil if nothing is left.
    private func deliver(_ bytes: RawSpan, from start: Int, to session: ServerSession) -> Int? {
        if sliceUsage.iteration != server.loop.iterations { sliceUsage = (server.loop.iterations, Clock.monotonic()) }
        var at = start
        while !isClosed && !isEnding {
            // If the socket is already full, an early flush cannot help, so there is no limit.
            let queuedMax = socket.waitingBytes > 0 ? .max : ServerConnection.earlyFlushBytes
            at = session.receive(bytes, from: at, untilQueued: queuedMax, stepsMax: 3 * FairScheduler.callsPerClockRead)
            if at < bytes.byteCount && session.queuedBytes > queuedMax { flush() }
            let took = Clock.monotonic() &- sliceUsage.began
            if took > FairScheduler.timeSlice { server.reportSliceExceeded(by: peer, lastRoute, took) }
            if at == bytes.byteCount { break }
            if took > FairScheduler.timeSlice || needsBackpressure { return at }
        }
        if session.isFinished { closesAfterFlush = true }
        return nil
    }

    private var hasPostponed: Bool { !postponed.bytes.isEmpty }
    private var needsBackpressure: Bool { server.relay?.needsBackpressure(self) ?? false }

    /// Called when the condition that paused reading may have cleared.
    func readAgain() {
        server.markDirty(self)
        if hasPostponed && !waitsForSlice { server.scheduler.add(index) }
        waitsForSlice = hasPostponed
    }

    /// Processes deferred requests for one time slice. Returns true if more remain.
    func processDeferred() -> Bool {
        waitsForSlice = false
        guard hasPostponed, !needsBackpressure, let session else { return false }
        server.markDirty(self)
        let bytes = postponed.bytes
        postponed = deliver(bytes.rawSpan, from: postponed.start, to: session).map { (bytes, $0) } ?? ([], 0)
        waitsForSlice = hasPostponed
        return hasPostponed
    }

    /// HTTP/2 without negotiation begins with a fixed preface. Everything else is HTTP/1.1.
    private func sniff(_ bytes: RawSpan) {
        firstBytes.append(bytes)
        let preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
        let count = min(preface.count, firstBytes.count)
        if firstBytes[..<count] == preface[..<count] {
            guard count == preface.count else { return }
            startHTTP2()
        } else if allowsHTTP {
            wire = .http1(HTTP1Exchange(connection: self))
        } else {
            close()
            return
        }
        let all = firstBytes
        firstBytes = []
        deliver(all.rawSpan)
    }

    private func startHTTP2() {
        var limits = ServerSession.Limits()
        limits.maxConcurrentStreams = server.limits.maxConcurrentStreams
        limits.metadataRead = server.limits.metadataRead
        let session = ServerSession(
            owner: self, limits: limits, firstSerial: serial + 1, spares: server.bufferPool, streamBudget: server.streamBudget)
        wire = .http2(session)
        if server.isDraining { session.goAway(0) }
    }

    // MARK: Writing

    /// Sends the protocol's pending output. Called at the end of each loop iteration.
    func flush() {
        guard !isClosed, !isEnding else { return }
        guard socket.drain() else { return updateInterest() }
        if case .http2(let session) = wire {
            // Move the server's buffer into a local variable, because a span of a class property could not outlive the access.
            var output: [UInt8] = []
            swap(&output, &server.output)
            while true {
                output.removeAll(keepingCapacity: true)
                session.send(into: &output, limit: 192 * 1024)
                if output.isEmpty { break }
                if !socket.write(output.rawSpan) { break }
            }
            swap(&output, &server.output)
            if session.isFinished || session.isOver { closesAfterFlush = true }
        } else if case .http1(let exchange) = wire {
            var output: [UInt8] = []
            while !exchange.output.isEmpty {
                output.removeAll(keepingCapacity: true)
                swap(&output, &exchange.output)
                if !socket.write(output.rawSpan) { break }
                exchange.resumeParsing()
            }
            // Keep the buffer for the next iteration, unless it is large or the next response has already started.
            if exchange.output.isEmpty && output.capacity <= 1 << 20 {
                output.removeAll(keepingCapacity: true)
                swap(&output, &exchange.output)
            }
            if exchange.isOver && exchange.output.isEmpty { closesAfterFlush = true }
        }
        if isClosed { return }
        if closesAfterFlush && socket.waitingBytes == 0 { return end() }
        updateInterest()
    }

    private func updateInterest() {
        if isClosed { return }
        let waiting = socket.waitingBytes
        if unsentBytes != 0 || waiting != 0 || protocolQueue != 0 {
            server.countUnsent(waiting + protocolQueue, for: self)
            if isClosed { return }
        }
        let hasMuch = waiting > 0 && waiting + protocolQueue > server.limits.backlogMax
        socket.read(!closesAfterFlush && !hasMuch && !shouldPauseReading && !isHeld)
    }

    // MARK: Closing

    private func end() {
        isEnding = true
        if case .http2(let session) = wire { abandonStreams(session) }
        socket.end()
    }

    func close() {
        guard !isClosed else { return }
        isClosed = true
        if case .http2(let session) = wire { abandonStreams(session) }
        if case .http1(let exchange) = wire { exchange.abandon() }
        socket.close()
        if let certificateNumber { server.certificateObserver?.ended(certificateNumber) }
        server.release(unfinishedBytes, of: self)
        server.countUnsent(0, for: self)
        server.removed(index)
    }

    /// Announces a graceful shutdown to the client and ends its streams, but still serves new calls.
    func announceDrain(_ status: GRPCStatus) {
        switch wire {
        case .http2(let session):
            session.startDrain()
            finishStreams(session, status)
            server.markDirty(self)
        case .http1(let exchange): exchange.drain()
        case .unknown: if !peer.isTLS { close() }
        }
    }

    /// Refuses new calls. The connection closes after the last open one.
    func drain(_ status: GRPCStatus) {
        switch wire {
        case .http2(let session):
            session.goAway(0)
            finishStreams(session, status)
            server.markDirty(self)
        case .http1: break
        case .unknown: close()
        }
    }

    func tick(_ now: UInt64) {
        let limits = server.limits
        socket.tick(now)
        if isClosed { return }
        if limits.writeTimeout > 0, socket.waitingSince > 0, now > socket.waitingSince + limits.writeTimeout { return close() }
        if isEnding { return }
        expireArrivals(now)
        if isClosed { return }
        switch wire {
        case .unknown:
            if now > openedAt + limits.headTimeout { close() }
        case .http1(let exchange):
            if exchange.hasTimedOut(now, lastRead: lastRead) { return close() }
            if limits.idleTimeout > 0, exchange.isIdle, now > lastRead + limits.idleTimeout { close() }
        case .http2(let session):
            if now > lastRead + 10_000_000_000 { session.shrink() }
            if pingSentAt != 0 {
                if lastRead > pingSentAt {
                    pingSentAt = 0
                } else if now > pingSentAt + limits.keepaliveTimeout {
                    close()
                }
            } else if limits.keepaliveInterval > 0 && now > lastRead + limits.keepaliveInterval {
                pingSentAt = now
                session.ping()
                server.markDirty(self)
            }
        }
    }

    func notePing(_ session: ServerSession) {
        // A client that receives a large response pings often to estimate the bandwidth. That is allowed.
        if session.sendCount != sendCountAtPing {
            sendCountAtPing = session.sendCount
            resetPingStrikes()
        }
        let now = server.loop.now
        // Without an open call there is nothing to keep alive. Like other gRPC servers, this one then allows a ping every two
        // hours.
        let interval = session.openStreams > 0 ? server.limits.pingIntervalMin : 7_200_000_000_000
        if lastPing != 0 && now < lastPing + interval {
            pingStrikes += 1
            if pingStrikes > 2 {
                session.goAway(11, "too_many_pings")
                closesAfterFlush = true
            }
        }
        lastPing = now
    }

    /// Called when data is sent. This shows that the connection is in use, so pings are allowed again.
    func resetPingStrikes() {
        pingStrikes = 0
        lastPing = 0
    }

    /// Whether reading should pause, because more input could not be processed yet.
    private var shouldPauseReading: Bool {
        if case .http1(let exchange) = wire { exchange.isFull } else { hasPostponed || needsBackpressure }
    }

    /// The number of response bytes queued in the HTTP layer, not yet passed to the socket.
    private var protocolQueue: Int {
        switch wire {
        case .http2(let session): session.queuedBytes
        case .http1(let exchange): exchange.output.count
        case .unknown: 0
        }
    }

    /// The number of bytes in the socket's backlog, which the kernel has not accepted yet.
    var backlogBytes: Int { socket.waitingBytes }

    func endAfterFlush() {
        closesAfterFlush = true
        server.markDirty(self)
    }

    /// Restarts the read timeout after a pause on this side, so that the peer is not blamed for it.
    func restartReadTimeout() { lastRead = server.loop.now }

    func nextSerial() -> UInt64 {
        serial += 1
        return serial
    }
}
