// One connection of the HTTP/1.1 client.
//
//     resolving -> connecting -> handshaking -> busy <-> idle -> closed
//
// Output is written immediately. Bytes that the socket does not accept wait in `backlog`, and more of a streamed body is produced only when
// the backlog is empty.

import Glibc
import HTTP1
import Linux
import Primitives
import TLS

final class HTTP1ClientConnection: EventHandler {
    private enum State { case resolving, connecting, handshaking, busy, idle, closed }

    /// Unowned: the client holds its connections, and its owner stops it, which closes them, before releasing it.
    private unowned let client: HTTP1Client
    let origin: HTTPOrigin
    private var state = State.resolving
    private var call: HTTP1ClientCall?
    private var addresses: [SocketAddress] = []
    /// True while all addresses tried so far have refused.
    private var isRefusedEverywhere = true
    private var descriptor: Int32 = -1
    private var registration: EventLoop.Registration?
    private var tls: TLSSession?
    private var parser: HTTPResponseParser
    private var backlog: [UInt8] = []
    private var backlogStart = 0
    private var plain: [UInt8] = []
    private var source: (any HTTP1BodySource)?
    private var isProducing = false
    private var keepsAlive = false
    private var hasResponse = false
    private var wasIdle = false
    private let startedAt: UInt64
    private var lastActivity: UInt64

    init(_ client: HTTP1Client, _ origin: HTTPOrigin) {
        self.client = client
        self.origin = origin
        startedAt = Clock.monotonic()
        lastActivity = startedAt
        parser = HTTPResponseParser(limits: client.limits.parser)
        parser.limits.bodyBytesMax = .max
    }

    // MARK: Connecting

    func start(_ call: HTTP1ClientCall) {
        self.call = call
        call.connection = self
        // `send` must not invoke the handler, so even immediate failures are reported in the next loop iteration.
        client.loop.schedule(after: 0) { [self] in if state == .resolving { resolve() } }
    }

    private func resolve() {
        if let path = origin.path {
            guard let address = SocketAddress.unix(path) else { return fail(.connect("socket path \(path) is too long")) }
            addresses = [address]
            return connect()
        }
        client.resolver.resolve(host: origin.host, port: origin.port, from: client.limits.ownAddress) { [weak self] response in
            guard let self, state == .resolving else { return }
            switch response {
            case .success(let addresses):
                self.addresses = addresses
                connect()
            case .failure(let error): fail(.connect("\(error)"))
            }
        }
    }

    /// Tries the next address.
    private func connect(_ last: SystemError? = nil) {
        state = .connecting
        var last = last
        while !addresses.isEmpty {
            let address = addresses.removeFirst()
            do throws(SystemError) {
                descriptor = try Socket.connect(address, from: client.limits.ownAddress)
                registration = try client.loop.register(descriptor, readable: false, writable: true, self)
                return
            } catch {
                last = error
                dropSocket()
                noteFailure(error)
            }
        }
        guard let last else { return fail(.connect("\(origin) has no address")) }
        fail(isRefusedEverywhere ? .refused("\(last)") : .connect("\(last)"))
    }

    private func noteFailure(_ error: SystemError) {
        if error.code != ECONNREFUSED { isRefusedEverywhere = false }
    }

    private func connected() {
        let code = Socket.pendingError(descriptor)
        if code != 0 {
            let error = SystemError("connect", "\(origin)", code: code)
            dropSocket()
            noteFailure(error)
            return connect(error)
        }
        lastActivity = client.loop.now
        guard origin.isTLS else { return begin() }
        handshake()
    }

    private func handshake() {
        guard let context = client.tls else { return fail(.tls("no certificates are configured for members")) }
        state = .handshaking
        let session = context.makeClientSession(host: origin.host)
        tls = session
        session.start(cipher: &backlog)
        _ = drain()
        updateInterest()
    }

    // MARK: Requests

    /// Sends another request over a pooled connection.
    func reuse(_ call: HTTP1ClientCall) {
        self.call = call
        call.connection = self
        wasIdle = true
        lastActivity = Clock.monotonic()
        begin()
    }

    private func begin() {
        guard let call else { return close() }
        state = .busy
        if call.request.isUrgent, let registration { client.loop.markUrgent(registration) }
        hasResponse = false
        parser.requestMethod = call.request.method
        var fields: HTTPFields = [HTTPFields.Field("Host", origin.authority), HTTPFields.Field("User-Agent", "covey")]
        for field in call.request.fields { fields.append(field.name, field.value) }
        var head = HTTPRequestHead(call.request.method, call.request.target, fields: fields)
        switch call.request.body {
        case .none: if head.method != "GET" { head.framing = .length(0) }
        case .bytes(let bytes): head.framing = .length(bytes.count)
        case .source(let source):
            head.framing = .chunked
            self.source = source
        }
        plain.removeAll(keepingCapacity: true)
        HTTPWriter.append(head, to: &plain)
        if case .bytes(let bytes) = call.request.body { plain.append(contentsOf: bytes) }
        _ = writePlain()
        sendBody()
        updateInterest()
    }

    /// Sends as much of a streamed body as the socket accepts.
    func sendBody() {
        guard state == .busy, !isProducing, let source else { return }
        isProducing = true
        defer { isProducing = false }
        var rounds = 0
        // Send a bounded number of chunks. The loop calls this again when the socket is writable.
        while self.source != nil, backlog.count == backlogStart, rounds < 16 {
            rounds += 1
            var progress = HTTP1BodyProgress.wait
            plain.removeAll(keepingCapacity: true)
            HTTPWriter.appendChunk(to: &plain) { progress = source.produce(into: &$0) }
            wantsMore = progress == .more
            if progress == .failed { return fail(.body) }
            if progress == .end {
                HTTPWriter.appendLastChunk(to: &plain)
                self.source = nil
            }
            if !plain.isEmpty, !writePlain() { break }
            if progress == .wait { break }
        }
        updateInterest()
    }

    /// The body source has more data ready, so sending resumes as soon as the socket is writable.
    private var wantsMore = false

    // MARK: Reading

    func ready(readable: Bool, writable: Bool) {
        // This is a re-entrant call while another connection uses the shared buffer, so leave the data in the socket.
        if client.input.isEmpty { return }
        if state == .connecting { return connected() }
        if writable {
            if drain() { sendBody() }
            updateInterest()
        }
        guard readable else { return }
        var reads = 0
        while reads < 4 && state != .closed {
            reads += 1
            let capacity = client.input.count
            let count = unsafe client.input.withUnsafeMutableBytes { unsafe Glibc.read(descriptor, $0.baseAddress, $0.count) }
            if count > 0 {
                // The loop's cached time may be stale here.
                lastActivity = Clock.monotonic()
                received(count)
                if count < capacity { return }
            } else if count == 0 {
                return endOfInput()
            } else if errno == EINTR {
                continue
            } else {
                if errno != EAGAIN { lost(.closed) }
                return
            }
        }
    }

    private func received(_ count: Int) {
        var input: [UInt8] = []
        swap(&input, &client.input)
        defer { swap(&input, &client.input) }
        let bytes = input.rawSpan.extracting(0..<count)
        guard let tls else { return deliver(bytes) }
        var plain: [UInt8] = []
        let shouldContinue = tls.receive(bytes, plain: &plain, cipher: &backlog)
        _ = drain()
        if state == .handshaking && tls.isEstablished { begin() }
        if !plain.isEmpty { deliver(plain.rawSpan) }
        guard state != .closed else { return }
        if !shouldContinue { return tls.state == .failed ? fail(.tls(tls.failure ?? "failed")) : endOfInput() }
        updateInterest()
    }

    private func deliver(_ bytes: RawSpan) {
        // Close the connection if data arrives without a request. Some servers send a 408 before they close an idle connection.
        guard state == .busy else { return close() }
        var at = 0
        do throws(HTTPError) {
            while state == .busy, let event = try parser.next(bytes, &at) {
                hasResponse = true
                switch event {
                case .informational: break
                case .head(let head):
                    keepsAlive = head.keepsAlive
                    call?.handler?.head(head)
                case .body(let range): call?.handler?.body(bytes.extracting(range))
                case .end: responded()
                }
            }
        } catch { fail(.malformed(error)) }
        if state == .idle && at < bytes.byteCount { close() }
    }

    private func endOfInput() {
        if state == .handshaking {
            tls?.ended()
            return fail(.tls(tls?.failure ?? "connection closed"))
        }
        guard state == .busy else { return close() }
        do throws(HTTPError) {
            if case .end? = try parser.finish() {
                keepsAlive = false
                responded()
            } else {
                lost(.closed)
            }
        } catch { lost(.closed) }
    }

    /// Called when the response is complete.
    private func responded() {
        guard let call else { return }
        self.call = nil
        call.connection = nil
        if keepsAlive && source == nil && call.request.usesPool {
            state = .idle
            client.park(self)
        } else {
            close()
        }
        call.finish()
    }

    /// Called when the connection is lost. The server may have closed a pooled connection just before the request arrived.
    private func lost(_ error: HTTPClientError) {
        guard state == .busy, wasIdle, !hasResponse, let call, call.handler != nil else { return fail(error) }
        if case .source = call.request.body { return fail(error) }
        self.call = nil
        close()
        client.retry(call)
    }

    private func fail(_ error: HTTPClientError) {
        let call = call
        self.call = nil
        close()
        call?.fail(error)
    }

    // MARK: Writing

    /// Writes `plain`, encrypted if TLS is in use. Returns false if some bytes remain in the backlog or the connection is lost.
    private func writePlain() -> Bool {
        let plain = plain
        if let tls {
            guard tls.encrypt(plain.rawSpan, cipher: &backlog) else {
                fail(.tls(tls.failure ?? "failed"))
                return false
            }
            return drain()
        }
        guard backlogStart == backlog.count else {
            backlog.append(contentsOf: plain)
            return false
        }
        guard let sent = unsafe plain.withUnsafeBytes({ unsafe writeSome($0) }) else { return false }
        if sent < plain.count { backlog.append(plain.rawSpan.extracting(sent..<plain.count)) }
        return sent == plain.count
    }

    /// Writes the backlog to the socket. Returns true if it is empty afterwards.
    private func drain() -> Bool {
        guard backlogStart < backlog.count else { return state != .closed }
        let sent = unsafe backlog.withUnsafeBytes { bytes in
            unsafe writeSome(UnsafeRawBufferPointer(rebasing: bytes[backlogStart...]))
        }
        guard let sent else { return false }
        backlogStart += sent
        guard backlogStart == backlog.count else { return false }
        backlog.removeAll(keepingCapacity: backlog.capacity <= 1 << 20)
        backlogStart = 0
        return true
    }

    /// Returns the number of bytes written; nil if the connection is closed.
    private func writeSome(_ bytes: UnsafeRawBufferPointer) -> Int? {
        guard state != .closed else { return nil }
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
                // The server may have sent a response that explains the write error. It is read before the connection closes.
                source = nil
                wantsMore = false
                return bytes.count
            }
        }
        if done > 0 { lastActivity = client.loop.now }
        return done
    }

    private func updateInterest() {
        guard let registration, state != .closed else { return }
        let waits = backlogStart < backlog.count || (source != nil && wantsMore)
        client.loop.change(registration, readable: true, writable: waits)
    }

    // MARK: Timeouts and closing

    func tick(_ now: UInt64) {
        if state != .closed, tls?.isRevoked == true { return fail(.tls("the certificate of \(origin) has been revoked")) }
        switch state {
        case .closed: break
        case .resolving, .connecting, .handshaking:
            if now > min(startedAt + client.limits.connectTimeout, call?.deadline ?? 0) { fail(.timeout("connecting to \(origin)")) }
        case .idle:
            if now > lastActivity + client.limits.idleTimeout { close() }
        case .busy:
            guard let call else { return }
            let inactivityTimeout = call.request.inactivityTimeout
            if inactivityTimeout > 0 && now > lastActivity + inactivityTimeout { return fail(.timeout("no data from \(origin)")) }
            if now > call.deadline { fail(.timeout("no response from \(origin)")) }
        }
    }

    /// Closes the connection without notifying the handler.
    func abort() {
        call?.handler = nil
        close()
    }

    func close() {
        guard state != .closed else { return }
        if let tls, tls.isEstablished, descriptor >= 0 {
            tls.shutdown(cipher: &backlog)
            _ = drain()
        }
        state = .closed
        source = nil
        call = nil
        dropSocket()
        client.removed(self)
    }

    private func dropSocket() {
        if let registration { client.loop.deregister(registration) }
        registration = nil
        if descriptor >= 0 { Glibc.close(descriptor) }
        descriptor = -1
    }
}
