// An accepted socket with optional TLS. Its owner reads and writes plaintext.
//
//     readable -> [TLS] -> owner                    owner -> [TLS] -> socket
//
// Output that the kernel does not accept waits in `backlog`. Only the thread of the connection's loop may call its methods.

import Glibc
import Linux
import Primitives

final class ServerSocket: EventHandler {
    /// The connection's index, used to distribute TLS handshakes across the pool's threads.
    let number: Int32
    private let descriptor: Int32
    private let loop: EventLoop
    private let input: InputBuffer
    private var tls: (any TLSEngine)?
    /// TLS is optional, and no bytes have arrived yet. The first byte decides whether the connection uses it.
    private var acceptsCleartext: Bool
    /// Retained until the socket is closed.
    private var owner: (any SocketOwner)?
    private var registration: EventLoop.Registration?

    private var backlog: [UInt8] = []
    private var backlogStart = 0
    private(set) var receivedBytes: UInt64
    private(set) var sentBytes: UInt64
    /// When the backlog last made progress; 0 if it is empty or no write has been tried yet. TLS may add to the backlog during a loop
    /// iteration; that is written at the end of the iteration.
    private(set) var waitingSince: UInt64 = 0

    private var isClosed = false
    private var readsPaused = false
    private var inputEnded = false
    /// While closing, the time until which the socket lingers so that the peer can read the last bytes; otherwise 0. Closing with unread
    /// input would make the kernel send a reset, which can discard those bytes, for example an error response.
    private var lingersUntil: UInt64 = 0
    /// A handshake thread currently owns `tls`. Incoming data stays in the socket meanwhile.
    private var isHandshakeOffloaded = false
    private var hasBegunHandshake = false
    /// The owner has been notified that the peer's CA is no longer trusted.
    private var isDistrusted = false

    init(_ accepted: AcceptedSocket, number: Int32, loop: EventLoop, input: InputBuffer) {
        self.number = number
        self.loop = loop
        self.input = input
        descriptor = accepted.descriptor
        tls = accepted.tls
        acceptsCleartext = accepted.acceptsCleartext
        (receivedBytes, sentBytes) = accepted.transferred
        backlog = accepted.backlog
    }

    func start(_ owner: any SocketOwner) throws(SystemError) {
        invariant(registration == nil && !isClosed, "a socket starts once")
        registration = try loop.register(descriptor, self)
        self.owner = owner
    }

    // MARK: Reading

    func ready(readable: Bool, writable: Bool) {
        // Read interest is off, so this event is a hang-up. It would be reported repeatedly until the handshake step runs.
        if isHandshakeOffloaded && readable { return notifyOwner(.gone) }
        // No read will report the hang-up, and no response can reach the peer: release the connection now.
        if readable, readsPaused || inputEnded, !isClosed, Socket.hasHungUp(descriptor) { return notifyOwner(.gone) }
        if writable { owner?.canSendMore() }
        guard readable else { return }
        var reads = 0
        // Polling is level-triggered: unread data is reported again after other connections have been served.
        while reads < 4 && !isClosed && !readsPaused && !inputEnded && !isHandshakeOffloaded {
            // While the socket lingers, input is read and discarded.
            if lingersUntil == 0, owner?.mayRead() != true { break }
            reads += 1
            let count = unsafe input.bytes.withUnsafeMutableBytes { unsafe Glibc.read(descriptor, $0.baseAddress, $0.count) }
            if count > 0 {
                receivedBytes &+= UInt64(count)
                if lingersUntil == 0 { received(count) }
                if count < input.bytes.count { break }
            } else if count == 0 {
                endOfInput()
            } else if errno == EINTR {
                continue
            } else {
                if errno != EAGAIN { owner?.handleSocketEvent(.gone) }
                break
            }
        }
    }

    private func endOfInput() {
        // The peer closed a lingering socket, so close it now. Otherwise epoll would keep reporting it as readable.
        if lingersUntil != 0 { return notifyOwner(.gone) }
        inputEnded = true
        notifyOwner(.inputEnded)
    }

    private func received(_ count: Int) {
        // Borrows the loop's buffer for this call. No other socket reads in the meantime.
        var bytes: [UInt8] = []
        swap(&bytes, &input.bytes)
        defer { swap(&bytes, &input.bytes) }
        let span = bytes.rawSpan.extracting(0..<count)
        if acceptsCleartext {
            acceptsCleartext = false
            // 0x16 begins a TLS handshake record, and never an HTTP request.
            if span[byte: 0] != 0x16 {
                tls = nil
                notifyOwner(.cleartext)
            }
        }
        if let tls { decrypt(span, tls) } else { owner?.received(span) }
    }

    private func decrypt(_ bytes: RawSpan, _ tls: any TLSEngine) {
        let wasEstablished = tls.isEstablished
        if !wasEstablished, let handshakes = TLSHandshakePool.shared {
            isHandshakeOffloaded = true
            updateInterest()
            defer { hasBegunHandshake = true }
            if handshakes.run(TLSHandshakePool.Step(self, tls, [UInt8](bytes), isFirst: !hasBegunHandshake), loop.mailbox) { return }
            notifyOwner(.refused(reason: "too many TLS handshakes are waiting", serverName: ""))
            return notifyOwner(.gone)
        }
        var plain: [UInt8] = []
        let shouldContinue = tls.receive(bytes, plain: &plain, cipher: &backlog)
        let peer = !wasEstablished && tls.isEstablished ? TLSHandshakeResult(tls) : nil
        deliverDecrypted(plain, tls, wasEstablished: wasEstablished, peer, shouldContinue: shouldContinue)
    }

    /// Whether the peer has closed its side and no unread data remains. May be called from any thread.
    var inputHasEnded: Bool {
        var byte: UInt8 = 0
        return unsafe recv(descriptor, &byte, 1, Int32(MSG_PEEK | MSG_DONTWAIT)) == 0
    }

    /// Called on the loop when a handshake step has completed.
    func finishHandshakeStep(_ step: TLSHandshakePool.Step) {
        loop.assertOwner()
        invariant(isHandshakeOffloaded, "a handshake step finishes once")
        isHandshakeOffloaded = false
        guard !isClosed else { return }
        backlog += step.cipher
        deliverDecrypted(step.plain, step.tls, wasEstablished: false, step.peer, shouldContinue: step.shouldContinue)
        if lingersUntil == 0 { updateInterest() }
    }

    /// Delivers the result of decryption. `peer`: the peer's identity, if the handshake has just completed.
    private func deliverDecrypted(
        _ plain: [UInt8], _ tls: any TLSEngine, wasEstablished: Bool, _ peer: TLSHandshakeResult?, shouldContinue: Bool
    ) {
        // An open probe is taken as evidence that its connector reaches this member.
        if peer?.certificate?.isProbe == true { Socket.limitSilence(descriptor, seconds: 5) }
        if let peer { notifyOwner(.secured(peer)) }
        owner?.received(plain.rawSpan)
        if !shouldContinue {
            if !tls.isEstablished && !wasEstablished, let reason = tls.failure {
                notifyOwner(.refused(reason: reason, serverName: tls.requestedServerName ?? ""))
            } else {
                notifyOwner(.tlsEnded)
            }
        }
        if waitingBytes > 0 { owner?.canSendMore() }
    }

    private func notifyOwner(_ event: SocketEvent) { owner?.handleSocketEvent(event) }

    // MARK: Writing

    var waitingBytes: Int { backlog.count - backlogStart }

    /// Writes the bytes, and adds what the kernel does not accept to the backlog. Returns false if the caller should wait for
    /// `canSendMore`.
    func write(_ plain: RawSpan) -> Bool {
        invariant(!isHandshakeOffloaded, "a write while a handshake thread owns the TLS session")
        if let tls {
            // Growing record by record would copy everything once more. A record adds less than 128 bytes to its 16 KiB.
            if backlog.isEmpty && plain.byteCount > 16 << 10 { backlog.reserveCapacity(plain.byteCount + plain.byteCount / 128 + 128) }
            guard tls.encrypt(plain, cipher: &backlog) else {
                notifyOwner(.gone)
                return false
            }
            return drain()
        }
        if backlogStart < backlog.count {
            backlog.append(plain)
            return drain()
        }
        let sent = unsafe plain.withUnsafeBytes { bytes in unsafe writeSome(bytes) }
        if sent < 0 { return false }
        if sent < plain.byteCount {
            waitingSince = loop.now
            backlog.append(plain.extracting(sent..<plain.byteCount))
            return false
        }
        return true
    }

    /// Writes the backlog. Returns true if it is empty afterwards.
    func drain() -> Bool {
        // A handshake thread owns the TLS session, so the caller must not write more.
        if isHandshakeOffloaded { return false }
        guard backlogStart < backlog.count else { return true }
        let sent = unsafe backlog.withUnsafeBytes { bytes in
            unsafe writeSome(UnsafeRawBufferPointer(rebasing: bytes[backlogStart...]))
        }
        if sent < 0 { return false }
        if sent > 0 || waitingSince == 0 { waitingSince = loop.now }
        backlogStart += sent
        if backlogStart == backlog.count {
            backlog.removeAll(keepingCapacity: backlog.capacity <= 65536)
            backlogStart = 0
            waitingSince = 0
            return true
        }
        backlog.dropSentPrefix(&backlogStart)
        return false
    }

    /// Returns the number of bytes written; -1 if the connection is lost.
    private func writeSome(_ bytes: UnsafeRawBufferPointer) -> Int {
        var done = 0
        while done < bytes.count {
            let count = unsafe Glibc.send(
                descriptor, bytes.baseAddress! + done, bytes.count - done, Int32(MSG_NOSIGNAL))
            if count > 0 {
                done += count
            } else if errno == EINTR {
                continue
            } else if errno == EAGAIN {
                break
            } else {
                notifyOwner(.gone)
                return -1
            }
        }
        sentBytes &+= UInt64(done)
        return done
    }

    func read(_ isWanted: Bool) {
        // A lingering socket keeps reading, to discard input and to detect the peer's close.
        if lingersUntil != 0 { return }
        readsPaused = !isWanted
        updateInterest()
    }

    private func updateInterest() {
        guard let registration else { return }
        loop.change(registration, readable: !readsPaused && !inputEnded && !isHandshakeOffloaded, writable: backlogStart < backlog.count)
    }

    // MARK: Closing

    /// Closes the connection gracefully after all output. The owner gets `SocketEvent.gone` when that is done.
    func end() {
        if inputEnded || lingersUntil != 0 { return notifyOwner(.gone) }
        lingersUntil = loop.now + 1_000_000_000
        if let tls {
            tls.shutdown(cipher: &backlog)
            if !drain() && isClosed { return }
        }
        shutdown(descriptor, Int32(SHUT_WR))
        readsPaused = false
        if let registration { loop.change(registration, readable: true, writable: false) }
    }

    func close() {
        guard !isClosed else { return }
        isClosed = true
        if let registration { loop.deregister(registration) }
        registration = nil
        Glibc.close(descriptor)
        owner = nil
    }

    /// Detaches the socket so that another loop can serve it.
    func release() -> AcceptedSocket {
        guard let registration = registration.take() else { unreachable("a closed socket is handed over") }
        invariant(!isHandshakeOffloaded && lingersUntil == 0, "a socket is handed over during its handshake or its shutdown")
        isClosed = true
        loop.deregister(registration)
        owner = nil
        return AcceptedSocket(
            descriptor: descriptor, tls: tls.take(), transferred: (receivedBytes, sentBytes), backlog: Array(backlog[backlogStart...]))
    }

    func tick(_ now: UInt64) {
        if lingersUntil != 0 {
            if now > lingersUntil { notifyOwner(.gone) }
            return
        }
        guard !isHandshakeOffloaded, let tls else { return }
        if tls.isRevoked { return notifyOwner(.gone) }
        guard tls.isDistrusted else { return }
        // The owner was notified at the previous tick, and has had a second to finish its open calls.
        if isDistrusted { return notifyOwner(.gone) }
        isDistrusted = true
        notifyOwner(.distrusted)
    }
}

/// The read buffer that all sockets of a loop share, because only one of them reads at a time.
final class InputBuffer {
    var bytes = [UInt8](repeating: 0, count: 65536)
}

/// A socket that is not registered with a loop: newly accepted, or on its way to an I/O thread.
struct AcceptedSocket {
    var descriptor: Int32
    var tls: (any TLSEngine)?
    /// The first byte decides whether the connection uses TLS.
    var acceptsCleartext = false
    var transferred: (received: UInt64, sent: UInt64) = (0, 0)
    /// The end of the TLS handshake, if it has not been sent yet.
    var backlog: [UInt8] = []
}
