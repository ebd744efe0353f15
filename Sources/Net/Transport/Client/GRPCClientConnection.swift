// An outgoing gRPC connection: a socket, optional TLS, and an HTTP/2 session with its calls.
//
//   connecting -> securing -> greeting -> ready -> draining -> closed
//        |            |           |         |          |          ^
//        +------------+-----------+---------+----------+----------+
//
// `greeting` ends with the server's SETTINGS, so a port that accepts connections but sends nothing, or uses another protocol, never becomes
// ready. Error texts match those of Go's gRPC clients, because operators search for them.
//
// A connection is torn down only in `flush`, never inside a session callback, because the session is still processing input then.

import GRPC
import Glibc
import HTTP2
import Linux
import Primitives
import TLS

package final class GRPCClientConnection: EventHandler {
    package enum State: Sendable { case connecting, securing, greeting, ready, draining, closed }

    package private(set) var state = State.connecting
    package let address: SocketAddress
    let settings: GRPCDialler.Settings
    let dialler: GRPCDialler
    weak var owner: (any GRPCClientConnectionOwner)?
    var isDirty = false
    private(set) var session: ClientSession!

    private let descriptor: Int32
    private let tls: TLSSession?
    private var registration: EventLoop.Registration?
    private var backlog: [UInt8] = []
    private var backlogStart = 0
    /// The reason for closing, set once. The calls and the owner are notified at the next flush.
    private var closing: GRPCStatus?
    private var goAwayText = ""
    private var callCount = 0
    private var timer: TimerID?
    private var lastRead: UInt64 = 0
    private var pingSentAt: UInt64 = 0

    init(
        dialler: GRPCDialler, address: SocketAddress, settings: GRPCDialler.Settings, tls: TLSSession?,
        owner: any GRPCClientConnectionOwner
    ) throws(SystemError) {
        self.dialler = dialler
        self.address = address
        self.settings = settings
        self.tls = tls
        self.owner = owner
        descriptor = try Socket.connect(address)
        do {
            registration = try dialler.loop.register(descriptor, readable: false, writable: true, self)
        } catch {
            Glibc.close(descriptor)
            throw error
        }
        session = ClientSession(owner: self)
        guard settings.connectTimeout > 0 else { return }
        timer = dialler.loop.schedule(after: settings.connectTimeout) { [weak self] in self?.connectTimedOut() }
    }

    var scheme: String { tls == nil ? "http" : "https" }

    /// A session ticket that can shorten the next TLS handshake with this server.
    package var ticket: TLSSessionTicket? { tls?.ticket }

    // MARK: Connecting

    private func connected() {
        let error = Socket.pendingError(descriptor)
        guard error == 0 else { return fail(Self.dialError(address, SystemError("connect", code: error))) }
        lastRead = dialler.loop.now
        if let tls {
            state = .securing
            tls.start(cipher: &backlog)
        } else {
            state = .greeting
        }
        if let registration { dialler.loop.change(registration, readable: true, writable: false) }
        dialler.markDirty(self)
    }

    private func secured(_ tls: TLSSession) {
        if let chosen = tls.negotiatedProtocol, chosen != "h2" {
            return fail(Self.handshakeError("the server chose the protocol \"\(chosen)\" instead of h2"))
        }
        state = .greeting
    }

    private func connectTimedOut() {
        timer = nil
        switch state {
        case .connecting: fail(Self.dialError(address, reason: "i/o timeout"))
        case .securing: fail(Self.handshakeError("context deadline exceeded"))
        case .greeting:
            fail(Self.connectionError("timed out waiting for the server's HTTP/2 preface"))
        default: break
        }
    }

    package static func dialError(_ address: SocketAddress, _ error: SystemError) -> GRPCStatus {
        let reason = error.reason
        return dialError(address, reason: "\(error.call): \(reason.prefix(1).lowercased())\(reason.dropFirst())")
    }

    private static func dialError(_ address: SocketAddress, reason: String) -> GRPCStatus {
        dialError("\(address.isUnix ? "unix" : "tcp") \(address)", reason)
    }

    /// Builds Go's dial error. `target` is for example "tcp 127.0.0.1:2379", or only "tcp" if the name could not be resolved.
    package static func dialError(_ target: String, _ reason: String) -> GRPCStatus {
        connectionError("transport: Error while dialing: dial \(target): \(reason)")
    }

    private static func handshakeError(_ reason: String) -> GRPCStatus {
        connectionError("\(ConnectionErrorText.handshakeFailed): \(reason)")
    }

    private static func connectionError(_ text: String) -> GRPCStatus {
        GRPCStatus(.unavailable, "connection error: desc = \"\(text)\"")
    }

    // MARK: Reading

    package func ready(readable: Bool, writable: Bool) {
        guard state != .closed, closing == nil else { return }
        if state == .connecting {
            if writable { connected() }
            return
        }
        if writable { dialler.markDirty(self) }
        guard readable else { return }
        dialler.markDirty(self)
        var reads = 0
        // Polling is level-triggered: unread data is reported again after other connections have been served.
        while reads < 4 && closing == nil {
            reads += 1
            let count = unsafe dialler.input.withUnsafeMutableBytes {
                unsafe Glibc.read(descriptor, $0.baseAddress, $0.count)
            }
            if count > 0 {
                lastRead = dialler.loop.now
                received(count)
                if count < dialler.input.count { break }
            } else if count == 0 {
                tls?.ended()
                lost("EOF")
            } else if errno == EINTR {
                continue
            } else {
                if errno != EAGAIN { lost("read: \(SystemError("read").reason.lowercased())") }
                break
            }
        }
    }

    private func received(_ count: Int) {
        // Borrows the dialler's buffer for this call. No other connection reads in the meantime.
        var input: [UInt8] = []
        swap(&input, &dialler.input)
        defer { swap(&input, &dialler.input) }
        let bytes = input.rawSpan.extracting(0..<count)
        guard let tls else { return deliver(bytes) }
        var plain: [UInt8] = []
        let shouldContinue = tls.receive(bytes, plain: &plain, cipher: &backlog)
        if state == .securing && tls.isEstablished { secured(tls) }
        if !plain.isEmpty && closing == nil { deliver(plain.rawSpan) }
        // Under TLS 1.3, the refusal of a client's certificate arrives after the handshake.
        if !shouldContinue { lost(tls.failure ?? "EOF") }
    }

    private func deliver(_ bytes: RawSpan) {
        if !session.receive(bytes) { lost("the server violated the HTTP/2 protocol") }
    }

    /// Reports a lost connection, with an error that depends on the connection's state.
    private func lost(_ reason: String) {
        switch state {
        case .connecting, .closed: break
        case .securing: fail(Self.handshakeError(reason))
        case .greeting: fail(Self.connectionError("error reading server preface: \(reason)"))
        case .ready, .draining:
            let what = "error reading from server: \(reason)"
            fail(GRPCStatus(.unavailable, goAwayText.isEmpty ? what : "closing transport due to: \(what), \(goAwayText)"))
        }
    }

    // MARK: Writing

    /// Sends the session's pending frames. Called at the end of each loop iteration.
    func flush() {
        guard state != .closed, state != .connecting || closing != nil else { return }
        if closing == nil || state != .connecting { writeOut() }
        if closing == nil && session.isFinished { lost("the HTTP/2 session ended") }
        let isUsedUp = callCount >= settings.callsMax && session.openStreams == 0
        if closing == nil && (session.isOver || isUsedUp) { fail(GRPCStatus(.unavailable, "the connection is draining")) }
        if let closing { return finish(closing) }
        updateInterest()
    }

    private func writeOut() {
        guard drainBacklog(), state != .securing else { return }
        // Move the dialler's buffer into a local variable, because a span of a class property could not outlive the access.
        var output: [UInt8] = []
        swap(&output, &dialler.output)
        while closing == nil {
            output.removeAll(keepingCapacity: true)
            session.send(into: &output, limit: 192 * 1024)
            if output.isEmpty || !write(output.rawSpan) { break }
        }
        swap(&output, &dialler.output)
    }

    /// Writes the bytes, and adds those that the socket does not accept to the backlog. Returns true if all were written.
    private func write(_ plain: RawSpan) -> Bool {
        if let tls {
            guard tls.encrypt(plain, cipher: &backlog) else {
                lost(tls.failure ?? "EOF")
                return false
            }
            return drainBacklog()
        }
        let sent = unsafe plain.withUnsafeBytes { bytes in unsafe writeSome(bytes) }
        if sent == plain.byteCount { return true }
        if sent >= 0 { backlog.append(plain.extracting(sent..<plain.byteCount)) }
        return false
    }

    /// Writes the backlog to the socket. Returns true if it is empty afterwards.
    private func drainBacklog() -> Bool {
        guard backlogStart < backlog.count else { return true }
        let sent = unsafe backlog.withUnsafeBytes { bytes in
            unsafe writeSome(UnsafeRawBufferPointer(rebasing: bytes[backlogStart...]))
        }
        if sent < 0 { return false }
        backlogStart += sent
        guard backlogStart == backlog.count else { return false }
        backlog.removeAll(keepingCapacity: backlog.capacity <= 65536)
        backlogStart = 0
        return true
    }

    /// Returns the number of bytes written; -1 if the connection is lost.
    private func writeSome(_ bytes: UnsafeRawBufferPointer) -> Int {
        var done = 0
        while done < bytes.count {
            let count = unsafe Glibc.send(descriptor, bytes.baseAddress! + done, bytes.count - done, Int32(MSG_NOSIGNAL))
            if count > 0 {
                done += count
            } else if errno == EINTR {
                continue
            } else if errno == EAGAIN {
                break
            } else {
                lost("write: \(SystemError("write").reason.lowercased())")
                return -1
            }
        }
        return done
    }

    private func updateInterest() {
        guard let registration else { return }
        dialler.loop.change(registration, readable: true, writable: backlogStart < backlog.count)
    }

    // MARK: Keep-alive

    private func scheduleKeepalive() {
        guard settings.keepaliveTime > 0 else { return }
        let now = Clock.monotonic()
        let due = pingSentAt != 0 ? pingSentAt + settings.keepaliveTimeout : max(lastRead + settings.keepaliveTime, now + 1_000_000)
        timer = dialler.loop.schedule(after: due > now ? due - now : 0) { [weak self] in self?.keepAlive() }
    }

    private func keepAlive() {
        timer = nil
        guard state == .ready || state == .draining, closing == nil else { return }
        let now = dialler.loop.now
        if pingSentAt != 0 && lastRead > pingSentAt { pingSentAt = 0 }
        if pingSentAt != 0 && now >= pingSentAt + settings.keepaliveTimeout {
            return fail(GRPCStatus(.unavailable, "keepalive ping failed to receive ACK within timeout"))
        }
        if pingSentAt == 0 && now >= lastRead + settings.keepaliveTime {
            if session.openStreams > 0 || settings.keepaliveWithoutCalls {
                pingSentAt = now
                session.ping()
                dialler.markDirty(self)
            } else {
                // No calls are open, so no ping is needed; restart the interval.
                lastRead = now
            }
        }
        scheduleKeepalive()
    }

    func handlePingAck() {
        guard pingSentAt != 0 else { return }
        pingSentAt = 0
        if let timer { dialler.loop.cancel(timer) }
        scheduleKeepalive()
    }

    // MARK: Closing

    /// Closes the connection at the end of this loop iteration. Open calls end with `reason`.
    package func close(_ reason: GRPCStatus) { fail(reason) }

    private func fail(_ reason: GRPCStatus) {
        guard closing == nil, state != .closed else { return }
        closing = reason
        dialler.markDirty(self)
    }

    private func finish(_ reason: GRPCStatus) {
        if let tls, tls.isEstablished {
            tls.shutdown(cipher: &backlog)
            _ = drainBacklog()
        }
        state = .closed
        if let timer { dialler.loop.cancel(timer) }
        timer = nil
        if let registration { dialler.loop.deregister(registration) }
        registration = nil
        Glibc.close(descriptor)
        session.closeAll(errorCode: 0)
        dialler.removed(self)
        owner?.connectionClosed(self, reason: reason)
    }

    /// The status for calls that are still open when the connection closes.
    var closeReason: GRPCStatus? { closing }

    // MARK: Connection-level session events

    func handleSettings() {
        guard state == .greeting else { return }
        state = .ready
        if let timer { dialler.loop.cancel(timer) }
        timer = nil
        scheduleKeepalive()
        owner?.connectionReady(self)
    }

    func countCall() {
        callCount += 1
        guard callCount == settings.callsMax else { return }
        state = .draining
        owner?.connectionDraining(self, tooManyPings: false)
    }

    func handleGoAway(errorCode: UInt32, text: String) {
        let name = HTTP2ErrorName.of(errorCode)
        goAwayText = "received prior goaway: code: \(name), debug data: \"\(text)\""
        guard state == .ready else {
            if state == .greeting { fail(Self.connectionError(goAwayText)) }
            return
        }
        state = .draining
        owner?.connectionDraining(self, tooManyPings: errorCode == 0xb && text == "too_many_pings")
    }
}

/// The names of HTTP/2 error codes, for error messages.
enum HTTP2ErrorName {
    private static let names = [
        "NO_ERROR", "PROTOCOL_ERROR", "INTERNAL_ERROR", "FLOW_CONTROL_ERROR", "SETTINGS_TIMEOUT", "STREAM_CLOSED",
        "FRAME_SIZE_ERROR", "REFUSED_STREAM", "CANCEL", "COMPRESSION_ERROR", "CONNECT_ERROR", "ENHANCE_YOUR_CALM",
        "INADEQUATE_SECURITY", "HTTP_1_1_REQUIRED",
    ]

    static func of(_ code: UInt32) -> String { code < names.count ? names[Int(code)] : "0x\(String(code, radix: 16))" }
}

/// The phrases that distinguish failures to connect. Users' tools know them from Go's gRPC, which has no codes for them.
package enum ConnectionErrorText {
    package static let refused = "connect: connection refused"
    package static let handshakeFailed = "transport: authentication handshake failed"
    /// The first attempt is still in progress.
    package static let stillConnecting = "no endpoint is connected"
}
