// Performs a TLS handshake to find out which certificate a port presents, and whether it accepts ours. It blocks until its timeout, so it
// must not run on the cooperative thread pool.

import AgentProtocol
import Crypto
import Glibc
import Linux
import Primitives
import TLS

package struct HandshakeProbe: Sendable {
    /// The paths of the trusted CAs, and of the certificate and key to present.
    package var trustedCA: String
    package var certificate: String
    package var key: String
    package var timeout: UInt64 = 3_000_000_000
    /// For agents, which accept only HTTP/2.
    package var usesHTTP2 = false
    /// False to accept any certificate, in order to inspect it.
    package var verifies = true
    /// The name or address to connect from; nil lets the kernel choose.
    package var source: String?
    /// With a confirmed handshake: also checks that packets of the largest size arrive.
    package var sendsLargePackets = false

    package init(
        trustedCA: String, certificate: String, key: String, limit: UInt64 = 3_000_000_000, usesHTTP2: Bool = false, verifies: Bool = true
    ) {
        self.trustedCA = trustedCA
        self.certificate = certificate
        self.key = key
        self.timeout = limit
        self.usesHTTP2 = usesHTTP2
        self.verifies = verifies
    }

    /// For a port of the prober's own host. No network can lose the connection there, so a delay only means that the host is starved.
    package var patient: HandshakeProbe {
        var probe = self
        probe.timeout = 20_000_000_000
        return probe
    }

    package struct Failure: Error, Equatable, CustomStringConvertible {
        package var description: String
        /// The connection ended without a TLS alert or a response.
        package var isLost = false
        /// Nothing listens on the port.
        package var isRefused = false
        package var isTimeout = false
        /// The server's certificates have arrived.
        var isAfterHandshake = false
        package var cause = AgentPB.Handshake.Cause.other

        package init(description: String, isLost: Bool = false, isRefused: Bool = false, isTimeout: Bool = false) {
            self.description = description
            self.isLost = isLost
            self.isRefused = isRefused
            self.isTimeout = isTimeout
        }

        /// No connection was opened.
        init(_ error: SystemError) {
            self.init(description: error.reason, isRefused: error.code == ECONNREFUSED, isTimeout: error.code == ETIMEDOUT)
            cause = isRefused ? .refused : error.call == SocketAddress.lookupCall ? .unknownName : .noRoute
        }
    }

    /// What the server reveals in a handshake.
    package struct PeerInfo {
        package var certificate: Certificate
        /// The subjects of the CAs that it accepts; empty if it requests no certificate.
        package var acceptedCAs: [String]
        /// In nanoseconds; 0 if it was not measured.
        package var roundTrip: UInt64 = 0

        package init(certificate: Certificate, acceptedCAs: [String]) { (self.certificate, self.acceptedCAs) = (certificate, acceptedCAs) }
    }

    /// A single lost connection may have other causes than certificates, so only the third in a row is an error.
    package func inspectPeerWithRetries(_ host: String, _ port: Int, name: String) throws(Failure) -> PeerInfo {
        for _ in 0..<2 {
            do throws(Failure) { return try inspectPeer(host, port, name: name, confirmed: true) } catch {
                if !error.isLost { throw sendsLargePackets ? explaining(error, host, port) : error }
            }
        }
        return try inspectPeer(host, port, name: name, confirmed: true)
    }

    /// A server that hangs also causes a timeout, but it would not reject a few invalid bytes at once. One that is slow to admit a peer
    /// rejects many bytes as quickly.
    private func explaining(_ failure: Failure, _ host: String, _ port: Int) -> Failure {
        /// Nil without a connection.
        func isRejected(_ count: Int) -> Bool? {
            guard let descriptor = try? Socket.open(host, port, timeout: timeout) else { return nil }
            defer { close(descriptor) }
            var wire = ProbeSocket(descriptor: descriptor, end: Clock.monotonic() + timeout / 3)
            wire.cipher = [UInt8](repeating: 0x78, count: count)
            do throws(Failure) {
                try wire.send()
                try wire.wait(POLLIN)
            } catch { return !error.isTimeout }
            return true
        }
        guard failure.isTimeout, failure.cause == .other, isRejected(8) == true,
            !failure.isAfterHandshake || isRejected(Self.paddingBytes) == false
        else { return failure }
        var explained = Failure(description: "small packets arrive, but large ones do not", isTimeout: true)
        explained.cause = .largePackets
        return explained
    }

    package func handshakeWithRetries(_ host: String, _ port: Int, name: String) throws(Failure) -> Certificate {
        try inspectPeerWithRetries(host, port, name: name).certificate
    }

    package func handshake(_ host: String, _ port: Int, name: String, confirmed: Bool) throws(Failure) -> Certificate {
        try inspectPeer(host, port, name: name, confirmed: confirmed).certificate
    }

    /// Connects to `host` and verifies `name`. With `confirmed`, also waits for a response, because with TLS 1.3 only that shows that
    /// the server has accepted our certificate.
    private func inspectPeer(_ host: String, _ port: Int, name: String, confirmed: Bool) throws(Failure) -> PeerInfo {
        var configuration = TLSConfiguration.client(
            trustedCA: trustedCA.isEmpty ? nil : trustedCA, certificate: certificate, key: key, insecureSkipVerify: !verifies)
        configuration.applicationProtocols = [usesHTTP2 ? "h2" : "http/1.1"]
        let context: TLSContext
        do throws(TLSError) { context = try TLSContext(configuration) } catch { throw Failure(description: "\(error)") }
        let descriptor: Int32
        let source = source.map(SourceAddress.init)
        let began = Clock.monotonic()
        do throws(SystemError) { descriptor = try Socket.open(host, port, timeout: timeout, from: source) } catch { throw Failure(error) }
        defer { close(descriptor) }
        var roundTrip = Clock.monotonic() - began
        var wire = ProbeSocket(descriptor: descriptor, end: Clock.monotonic() + timeout)
        let session = context.makeClientSession(host: name)
        session.start(cipher: &wire.cipher)
        while !session.isEstablished { try wire.exchange(session) }
        wire.isAfterHandshake = true
        if confirmed {
            let padding = sendsLargePackets ? "X-Padding: \(String(repeating: "x", count: Self.paddingBytes))\r\n" : ""
            let request =
                usesHTTP2
                ? Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8) + Self.emptySettings
                : Array("GET /version HTTP/1.1\r\nHost: \(name)\r\n\(padding)Connection: close\r\n\r\n".utf8)
            guard session.encrypt(request.rawSpan, cipher: &wire.cipher) else {
                throw Failure(description: session.failure ?? "the connection ended")
            }
            while wire.plain.isEmpty { try wire.exchange(session) }
        }
        guard let shown = session.peerCertificate() else { throw Failure(description: "presented no certificate") }
        var peer = PeerInfo(certificate: shown, acceptedCAs: session.acceptedCAs)
        guard confirmed, usesHTTP2, sendsLargePackets else { return peer }
        wire.end = Clock.monotonic() + 2 * timeout
        // One packet may be lost, and the first time includes a DNS lookup.
        roundTrip = min(roundTrip, try wire.ping(session, 1), try wire.ping(session, 2))
        _ = try wire.ping(session, 3, padding: Self.paddingBytes)
        peer.roundTrip = roundTrip
        return peer
    }

    /// More than a jumbo frame holds.
    private static let paddingBytes = 16_000

    /// An HTTP/2 frame: length, type, flags and stream.
    private static let emptySettings: [UInt8] = [0, 0, 0, 4, 0, 0, 0, 0, 0]

    private struct ProbeSocket {
        let descriptor: Int32
        var end: UInt64
        var isAfterHandshake = false
        var cipher: [UInt8] = []
        var plain: [UInt8] = []
        private var buffer = [UInt8](repeating: 0, count: 16384)

        init(descriptor: Int32, end: UInt64) {
            self.descriptor = descriptor
            self.end = end
        }

        /// Returns the time until the acknowledgement. The padding is a frame of an unknown type, which a server ignores.
        mutating func ping(_ session: TLSSession, _ number: UInt8, padding: Int = 0) throws(Failure) -> UInt64 {
            let payload = Array("covey".utf8) + [0, 0, number]
            let ignored = [0, UInt8(padding >> 8), UInt8(padding & 0xff), 0xf0, 0, 0, 0, 0, 0] + [UInt8](repeating: 0, count: padding)
            let frames = (padding > 0 ? ignored : []) + [0, 0, 8, 6, 0, 0, 0, 0, 0] + payload
            let began = Clock.monotonic()
            guard session.encrypt(frames.rawSpan, cipher: &cipher) else { throw Failure(description: "the connection ended") }
            while plain.firstRange(of: payload) == nil {
                guard plain.count < 1 << 16 else { throw Failure(description: "the server does not respond to a ping") }
                try exchange(session)
            }
            return Clock.monotonic() - began
        }

        /// Sends the pending bytes, then reads the response.
        mutating func exchange(_ session: TLSSession) throws(Failure) {
            try send()
            try wait(POLLIN)
            let count = unsafe read(descriptor, &buffer, buffer.count)
            if count < 0 && (errno == EAGAIN || errno == EINTR) { return }
            guard count > 0 else {
                throw count == 0
                    ? Failure(description: "the connection was closed", isLost: true)
                    : Failure(description: SystemError("read", "").reason)
            }
            let shouldContinue = session.receive(Array(buffer[..<count]).rawSpan, plain: &plain, cipher: &cipher)
            guard shouldContinue || !plain.isEmpty else {
                // Sends the TLS alert, in case the server is still reading.
                try send()
                throw Failure(description: session.failure ?? "the connection was closed")
            }
        }

        mutating func send() throws(Failure) {
            var sent = 0
            while sent < cipher.count {
                try wait(POLLOUT)
                let count = unsafe cipher.withUnsafeBytes {
                    unsafe Glibc.send(descriptor, $0.baseAddress! + sent, $0.count - sent, Int32(MSG_NOSIGNAL))
                }
                guard count > 0 else { throw Failure(description: SystemError("send", "").reason) }
                sent += count
            }
            cipher = []
        }

        func wait(_ events: Int32) throws(Failure) {
            let now = Clock.monotonic()
            var pollEntry = pollfd(fd: descriptor, events: Int16(events), revents: 0)
            guard now < end, unsafe poll(&pollEntry, 1, Int32((end - now) / 1_000_000) + 1) == 1 else {
                // A member looks up the names in a peer's certificate before it responds.
                let late = "no response after the handshake. If a name server is slow there, the next attempt will work"
                var failure = Failure(description: isAfterHandshake ? late : "handshake timed out", isTimeout: true)
                failure.isAfterHandshake = isAfterHandshake
                throw failure
            }
        }
    }
}
