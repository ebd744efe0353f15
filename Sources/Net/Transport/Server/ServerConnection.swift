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

/// A socket and what is known about its peer, before a loop serves it.
/// Sendable: the sender gives up the descriptor and the TLS session, and only the receiving thread uses them afterwards.
struct NewConnection: @unchecked Sendable {
    var identity: ConnectionIdentity
    var socket: AcceptedSocket
    var openedAt: UInt64
    /// For an I/O thread: the plaintext that the main thread read before it knew the protocol, and where to publish the usage.
    var firstBytes: [UInt8] = []
    var published: PublishedUsage?
}

final class ServerConnection: SocketOwner, ManagedConnection, BufferHolder {
    private enum Phase {
        /// The protocol is not known yet.
        case detecting
        case awaitingAdmission
        /// The protocol is HTTP/2, and the next flush hands the socket to an I/O thread.
        case leaving
        case serving
        /// All output has been sent, and the socket lingers until the peer has read it.
        case ending
    }

    /// Queued output above this size is sent before the end of the loop iteration.
    private static let earlyFlushBytes = 128 << 10

    let state: ConnectionState
    /// At most one of these is set, from `Phase.serving` on.
    private(set) var http1: HTTP1Exchange?
    private(set) var http2: HTTP2Exchange?
    /// On an I/O thread: the bytes of this connection's events that the main server has not processed yet.
    var pendingEventBytes = 0

    /// The server releases a connection when it closes, which ends this cycle.
    private let server: HTTPServer
    private let socket: ServerSocket
    private let openedAt: UInt64
    private let published: PublishedUsage?
    private var admission: HTTPServer.Admission?
    private var phase = Phase.detecting
    private var isKnownHTTP2: Bool
    /// Input that waits for the protocol to start, or for the next time slice (`FairScheduler`). The socket is not read meanwhile.
    private var postponed: (bytes: [UInt8], start: Int)
    private var sliceUsage: (iteration: UInt64, began: UInt64) = (0, 0)
    private var waitsForSlice = false

    init(_ new: NewConnection, _ server: HTTPServer, admission: HTTPServer.Admission?) {
        (self.server, self.admission, openedAt, published) = (server, admission, new.openedAt, new.published)
        state = ConnectionState(new.identity, now: server.loop.now)
        socket = ServerSocket(new.socket, number: new.identity.index, loop: server.loop, input: server.input)
        isKnownHTTP2 = new.published != nil
        postponed = (new.firstBytes, 0)
    }

    func start() {
        server.context.budget.open(state.account, for: self)
        do throws(SystemError) { try socket.start(self) } catch { return close() }
        if isKnownHTTP2 { serve() }
    }

    var identity: ConnectionIdentity { state.identity }

    var usage: ConnectionUsage {
        let (session, first) = (http2?.session, state.identity.firstSerial)
        let calls = (session.map { $0.nextSerial - 1 } ?? http1?.lastSerial ?? first) - first
        let hasCalls = http1?.isResponding ?? (session?.openStreams ?? 0 > 0)
        let activity: ConnectionUsage.Activity = hasCalls ? .calls : http1?.hasResponded ?? (calls > 0) ? .idle : .unused
        return ConnectionUsage(
            activity: activity, since: activity == .unused ? openedAt : state.lastRead, calls: calls, receivedBytes: socket.receivedBytes,
            sentBytes: socket.sentBytes)
    }

    private func publishUsage() { published?.value.withLock { $0 = usage } }

    private func markDirty() { server.context.markDirty(state) }

    // MARK: The socket

    func mayRead() -> Bool {
        guard shouldPauseReading else { return true }
        // The next flush removes the read interest.
        markDirty()
        return false
    }

    func received(_ bytes: RawSpan) {
        state.lastRead = server.loop.now
        markDirty()
        if bytes.byteCount == 0 || phase == .ending || state.isClosed { return }
        if phase == .serving && !hasPostponed { return deliver(bytes) }
        postponed.bytes.append(bytes)
        detectProtocol()
    }

    func canSendMore() { if !state.isClosed { markDirty() } }

    func handleSocketEvent(_ event: SocketEvent) {
        if state.isClosed { return }
        markDirty()
        switch event {
        case .cleartext: state.identity.peer.isTLS = false
        case .secured(let peer): secured(peer)
        case .refused(let reason, let serverName):
            state.closesAfterFlush = true
            server.observeRejection?(identity.peer.address, serverName, reason)
        case .tlsEnded: state.closesAfterFlush = true
        case .inputEnded:
            // An HTTP/1.1 request still gets its response. HTTP/2 calls end, because the client can no longer send flow-control updates.
            guard let http1 else { return state.closesAfterFlush = true }
            if http1.endsWithInput { close() } else { http1.endOfInput() }
        case .distrusted:
            // This is a CA rotation, not a compromise: open calls get a second to finish, and the client reconnects with a new certificate.
            drain(GRPCStatus(.unavailable, "the CA of this client's certificate is no longer trusted"), isFinal: false)
        case .gone: close()
        }
    }

    // MARK: Choosing the protocol

    private func secured(_ other: TLSHandshakeResult) {
        state.identity.peer.commonName = other.commonName
        state.identity.peer.issuer = other.issuer
        state.identity.peer.serial = other.serial
        state.identity.peer.hostName = other.hostName
        state.identity.peer.isProbe = other.certificate?.isProbe == true
        if let certificate = other.certificate { server.verified(certificate, of: identity) }
        isKnownHTTP2 = other.applicationProtocol == "h2"
        guard phase == .detecting, let admission = admission.take() else { return detectProtocol() }
        phase = .awaitingAdmission
        admission(identity.peer) { [self] isAdmitted in
            server.loop.assertOwner()
            guard !state.isClosed, phase == .awaitingAdmission else { return }
            phase = .detecting
            markDirty()
            if isAdmitted { detectProtocol() } else { close() }
        }
    }

    /// HTTP/2 without negotiation begins with a fixed preface. Everything else is HTTP/1.1.
    private func detectProtocol() {
        // A TLS session that ends together with its handshake is never reported as secured, and must not skip its admission.
        guard phase == .detecting, admission == nil || !identity.peer.isTLS else { return }
        let preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8
        if isKnownHTTP2 || postponed.bytes.starts(with: preface) {
            isKnownHTTP2 = true
            if server.loops?.placement.keepsOnMainThread(identity.index) == false { phase = .leaving } else { serve() }
        } else if !preface.starts(with: postponed.bytes) {
            if identity.allowsHTTP { serve() } else { close() }
        }
    }

    private func serve() {
        invariant(http1 == nil && http2 == nil, "a connection chooses its protocol once")
        phase = .serving
        if isKnownHTTP2 { http2 = HTTP2Exchange(state, server.context) } else { http1 = HTTP1Exchange(state, server.context) }
        if server.isDraining { http2?.session.goAway(0) }
        markDirty()
        let bytes = postponed.bytes
        postponed = ([], 0)
        if !bytes.isEmpty { deliver(bytes.rawSpan) }
    }

    /// Runs outside the socket's callbacks, which still use the TLS session.
    private func leave() {
        invariant(http2 == nil && published == nil, "a connection gets its thread once, before its first call")
        if state.closesAfterFlush || server.isDraining { return serve() }
        state.isClosed = true
        server.context.budget.close(state.account)
        server.handOver(NewConnection(identity: identity, socket: socket.release(), openedAt: openedAt, firstBytes: postponed.bytes))
    }

    // MARK: Reading

    private func deliver(_ bytes: RawSpan) {
        invariant(!hasPostponed, "input overtakes postponed input")
        guard let http2 else { return http1?.receive(bytes) ?? () }
        guard let at = deliver(bytes, from: 0, to: http2) else { return }
        postponed = ([UInt8](bytes.extracting(at..<bytes.byteCount)), 0)
        readAgain()
    }

    /// Feeds requests to the session. Large responses are flushed before the next request is read, while they are still in the CPU cache
    /// and so that their memory can be reused. Returns the offset at which to resume in a later iteration; nil if nothing is left.
    private func deliver(_ bytes: RawSpan, from start: Int, to exchange: HTTP2Exchange) -> Int? {
        let session = exchange.session
        defer { publishUsage() }
        if sliceUsage.iteration != server.loop.iterations { sliceUsage = (server.loop.iterations, Clock.monotonic()) }
        var at = start
        while !state.isClosed && phase == .serving {
            // If the socket is already full, an early flush cannot help, so there is no limit.
            let queuedMax = socket.waitingBytes > 0 ? .max : ServerConnection.earlyFlushBytes
            at = session.receive(bytes, from: at, untilQueued: queuedMax, stepsMax: 3 * FairScheduler.callsPerClockRead)
            if at < bytes.byteCount && session.queuedBytes > queuedMax { flush() }
            let took = Clock.monotonic() &- sliceUsage.began
            if took > FairScheduler.timeSlice { server.reportSliceExceeded(by: identity.peer, exchange.lastRoute, took) }
            if at == bytes.byteCount { break }
            if took > FairScheduler.timeSlice || needsBackpressure { return at }
        }
        if session.isFinished { state.closesAfterFlush = true }
        return nil
    }

    private var hasPostponed: Bool { !postponed.bytes.isEmpty }
    private var needsBackpressure: Bool { server.context.relay?.needsBackpressure(self) ?? false }

    /// Called when the condition that paused reading may have cleared.
    func readAgain() {
        markDirty()
        if hasPostponed && !waitsForSlice { server.scheduler.add(state.identity.index) }
        waitsForSlice = hasPostponed
    }

    func runSlice() -> Bool {
        waitsForSlice = false
        if let http1 {
            markDirty()
            http1.runSlice()
            waitsForSlice = http1.needsSlice
            return waitsForSlice
        }
        guard hasPostponed, !needsBackpressure, let http2 else { return false }
        markDirty()
        let bytes = postponed.bytes
        postponed = deliver(bytes.rawSpan, from: postponed.start, to: http2).map { (bytes, $0) } ?? ([], 0)
        waitsForSlice = hasPostponed
        return hasPostponed
    }

    /// Whether reading should pause, because more input could not be processed yet.
    private var shouldPauseReading: Bool {
        phase == .serving ? http1?.isFull ?? (hasPostponed || needsBackpressure) : phase == .awaitingAdmission || phase == .leaving
    }

    // MARK: Writing

    /// Sends the protocol's pending output. Called at the end of each loop iteration.
    func flush() {
        guard !state.isClosed, phase != .ending else { return }
        if phase == .leaving { return leave() }
        if http1?.needsSlice == true && !waitsForSlice {
            waitsForSlice = true
            server.scheduler.add(state.identity.index)
        }
        guard socket.drain() else { return updateInterest() }
        state.backlogBytes = 0
        if let session = http2?.session {
            // Move the server's buffer into a local variable, because a span of a class property could not outlive the access.
            var output: [UInt8] = []
            swap(&output, &server.output)
            while true {
                output.removeAll(keepingCapacity: true)
                session.send(into: &output, limit: 192 * 1024)
                publishUsage()
                if output.isEmpty { break }
                if !socket.write(output.rawSpan) { break }
            }
            swap(&output, &server.output)
            if session.isFinished || session.isOver { state.closesAfterFlush = true }
        } else if let exchange = http1 {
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
            if exchange.isOver && exchange.output.isEmpty { state.closesAfterFlush = true }
        }
        if state.isClosed { return }
        guard state.closesAfterFlush && socket.waitingBytes == 0 else { return updateInterest() }
        phase = .ending
        http2?.abandonStreams()
        http1?.abandon()
        socket.end()
    }

    private func updateInterest() {
        if state.isClosed { return }
        state.backlogBytes = socket.waitingBytes
        let unsent = state.backlogBytes + (http2?.session.queuedBytes ?? http1?.output.count ?? 0)
        if unsent != state.account.unsentBytes { server.context.budget.setUnsent(unsent, of: state.account) }
        if state.isClosed { return }
        let hasMuch = state.backlogBytes > 0 && unsent > server.limits.backlogMax
        socket.read(!state.closesAfterFlush && !hasMuch && !shouldPauseReading)
    }

    // MARK: Closing

    func close() {
        guard !state.isClosed else { return }
        state.isClosed = true
        http2?.abandonStreams()
        http1?.abandon()
        socket.close()
        server.context.budget.close(state.account)
        server.removed(state.identity.index)
    }

    func evict() {
        if let http2 {
            http2.session.goAway(HTTP2ErrorCode.noError)
            flush()
        }
        close()
    }

    func dropUnfinished() {
        markDirty()
        http2?.dropUnfinished()
        if http1?.isUpgraded == true { close() } else { http1?.dropBody() }
    }

    func dropUnsent() {
        let reason = "the client does not read its responses: \(state.account.unsentBytes >> 20) MiB are unsent, over the budget"
        server.observeRejection?(identity.peer.address, "", reason)
        close()
    }

    func drain(_ status: GRPCStatus, isFinal: Bool) {
        markDirty()
        if let http2 {
            if isFinal { http2.session.goAway(0) } else { http2.session.startDrain() }
            http2.finishStreams(status)
        } else if let http1 {
            if isFinal { return }
            if http1.isResponding { http1.drain() } else { close() }
        } else if isFinal || !identity.peer.isTLS && !isKnownHTTP2 {
            close()
        }
    }

    func tick(_ now: UInt64) {
        let limits = server.limits
        socket.tick(now)
        if state.isClosed { return }
        if limits.writeTimeout > 0, socket.waitingSince > 0, now > socket.waitingSince + limits.writeTimeout { return close() }
        if phase == .ending { return }
        if let http1 { state.account.unfinishedSince = http1.bodySince ?? .max }
        if http2.map({ !$0.tick(now) }) ?? http1?.hasTimedOut(now) ?? (now > openedAt + limits.headTimeout) { close() }
    }
}
