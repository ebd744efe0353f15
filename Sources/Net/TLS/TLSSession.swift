// TLS for one connection, without a socket: ciphertext in, plaintext and ciphertext out.
//
//   handshaking -> established -> closed            (close_notify from either side)
//        |              |
//        +--> failed <--+                           (the cause is in `reason`)
//
// No bytes are copied beyond OpenSSL's own copies. Its BIO reads from the caller's bytes and writes to the caller's buffer
// directly, so an idle connection keeps no transport buffers at all.

import COpenSSL
import Crypto
import Linux
import Primitives

@safe package final class TLSSession {
    package enum State: Equatable, Sendable { case handshaking, established, closed, failed }

    package private(set) var state = State.handshaking
    package private(set) var reason: TLSFailure?
    /// The latest session ticket, with which a client can resume the session on its next connection to the same server.
    package internal(set) var ticket: TLSSessionTicket?
    /// For a client: the host name or address for which the server's certificate must be valid.
    let wantedHost: String?

    private let material: TLSMaterial
    /// Provides the current revocation list and CAs; nil if the session does not need them.
    private let context: TLSContext?
    /// Freed in deinit together with its BIO.
    private let ssl: OpaquePointer
    private var refusal: TLSFailure.CertificateError?

    // The buffers that the BIO reads and writes. They are valid only during a call to one of this session's methods.
    private var input: UnsafeRawBufferPointer?
    private var inputStart = 0
    private var pending: [UInt8] = []

    init(_ material: TLSMaterial, host: String?, ticket: TLSSessionTicket?, context: TLSContext? = nil) {
        self.material = material
        self.context = context
        wantedHost = host
        guard let ssl = unsafe SSL_new(material.context), let bio = unsafe BIO_new(SessionBIO.shared.method) else {
            unreachable("no memory for a TLS session: \(OpenSSLErrorQueue.take())")
        }
        unsafe self.ssl = ssl
        let me = unsafe Unmanaged.passUnretained(self).toOpaque()
        unsafe BIO_set_data(bio, me)
        unsafe covey_bio_init_done(bio)
        unsafe SSL_set_ex_data(ssl, 0, me)
        // If the same BIO serves both directions, OpenSSL takes only one reference.
        unsafe SSL_set_bio(ssl, bio, bio)
        if material.configuration.role == .server {
            unsafe SSL_set_accept_state(ssl)
        } else {
            unsafe SSL_set_connect_state(ssl)
            if let host { prepareClient(host) }
            if let ticket, mayResume(ticket) { unsafe SSL_set_session(ssl, ticket.pointer) }
        }
    }

    deinit { unsafe SSL_free(ssl) }

    private func prepareClient(_ host: String) {
        let bare = host.hasPrefix("[") && host.hasSuffix("]") ? String(host.dropFirst().dropLast()) : host
        let rules = unsafe SSL_get0_param(ssl)
        if let address = IPAddressText.parse(bare) {
            unsafe X509_VERIFY_PARAM_set1_ip(rules, address, address.count)
            if case let name = material.configuration.indicatedName, !name.isEmpty { unsafe covey_server_name(ssl, name) }
        } else {
            unsafe SSL_set_hostflags(ssl, UInt32(X509_CHECK_FLAG_NEVER_CHECK_SUBJECT | X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS))
            unsafe SSL_set1_host(ssl, bare)
            unsafe covey_server_name(ssl, bare)
        }
    }

    /// A server presents no certificate when a session is resumed. So resume only if its earlier certificate is still valid.
    private func mayResume(_ ticket: TLSSessionTicket) -> Bool {
        guard material.configuration.verification == .required else { return true }
        // A resumed session has no verified chain, so a revoked intermediate CA would go unnoticed.
        guard material.revocation == nil else { return false }
        guard let leaf = ticket.certificate, !ticket.isExpired(now: Int64(Clock.wall() / 1_000_000_000)) else { return false }
        return PeerCertificateVerifier.checkLeaf(leaf, material) == nil
    }

    package var isEstablished: Bool { state == .established }

    // MARK: Bytes

    /// Starts the handshake. A client must call this first; for a server it does nothing until bytes arrive.
    package func start(cipher: inout [UInt8]) {
        withCipherBuffer(&cipher) { handshake() }
    }

    /// Consumes all of `bytes`, which is ciphertext from the peer. Appends plaintext to `plain`, and bytes to send to `cipher`. Returns
    /// false when the session is over: the caller must then send `cipher` and close the connection.
    package func receive(_ bytes: RawSpan, plain: inout [UInt8], cipher: inout [UInt8]) -> Bool {
        guard state == .handshaking || state == .established else { return false }
        unsafe bytes.withUnsafeBytes { buffer in
            unsafe input = buffer
            inputStart = 0
            withCipherBuffer(&cipher) {
                if state == .handshaking { handshake() }
                if state == .established { decrypt(into: &plain) }
            }
            unsafe input = nil
        }
        return state == .handshaking || state == .established
    }

    /// Encrypts `plain` and appends the result to `cipher`. False when the session is not established or has failed.
    package func encrypt(_ plain: RawSpan, cipher: inout [UInt8]) -> Bool {
        guard state == .established else { return false }
        withCipherBuffer(&cipher) {
            unsafe plain.withUnsafeBytes { buffer in
                var start = 0
                while start < buffer.count {
                    ERR_clear_error()
                    var count = 0
                    let result = unsafe SSL_write_ex(ssl, buffer.baseAddress! + start, buffer.count - start, &count)
                    guard result == 1 else { return fail(result) }
                    start += count
                }
            }
        }
        return state == .established
    }

    /// Closes the session. Nothing can be sent afterwards, and later input is ignored.
    package func shutdown(cipher: inout [UInt8]) {
        guard state == .established else { return }
        withCipherBuffer(&cipher) { _ = unsafe SSL_shutdown(ssl) }
        state = .closed
    }

    /// Called when the connection ended without a TLS close_notify.
    package func ended() {
        if state == .handshaking {
            reason = .ended
            state = .failed
        } else if state == .established {
            state = .closed
        }
    }

    /// Runs `body` with the caller's buffer as the destination for ciphertext.
    private func withCipherBuffer(_ cipher: inout [UInt8], _ body: () -> Void) {
        swap(&cipher, &pending)
        body()
        swap(&cipher, &pending)
    }

    private func handshake() {
        ERR_clear_error()
        let result = unsafe SSL_do_handshake(ssl)
        guard result == 1 else { return fail(result) }
        state = .established
    }

    private func decrypt(into plain: inout [UInt8]) {
        unsafe withUnsafeTemporaryAllocation(byteCount: 16384, alignment: 16) { buffer in
            while true {
                ERR_clear_error()
                var count = 0
                let result = unsafe SSL_read_ex(ssl, buffer.baseAddress!, buffer.count, &count)
                guard result == 1 else { return fail(result) }
                unsafe plain.append(contentsOf: UnsafeRawBufferPointer(rebasing: buffer[..<count]))
            }
        }
    }

    /// Handles an unsuccessful OpenSSL call, which means that more input is needed, the peer closed the session, or an error occurred.
    private func fail(_ result: Int32) {
        switch unsafe SSL_get_error(ssl, result) {
        case SSL_ERROR_WANT_READ, SSL_ERROR_WANT_WRITE: return
        case SSL_ERROR_ZERO_RETURN:
            // Reply with our own close_notify, so that the peer knows that no data was truncated.
            _ = unsafe SSL_shutdown(ssl)
            state = .closed
        default:
            reason = failureReason()
            state = .failed
            ERR_clear_error()
        }
    }

    private func failureReason() -> TLSFailure {
        if let refusal { return .certificate(refusal) }
        let code = ERR_get_error()
        let reason = Int32(code & 0x7fffff)
        let text = code == 0 ? "connection failed" : OpenSSLErrorQueue.text(code)
        switch reason {
        case SSL_R_HTTP_REQUEST, SSL_R_HTTPS_PROXY_REQUEST, SSL_R_WRONG_VERSION_NUMBER, SSL_R_UNKNOWN_PROTOCOL,
            SSL_R_PACKET_LENGTH_TOO_LONG, SSL_R_BAD_PACKET_LENGTH, SSL_R_RECORD_LENGTH_MISMATCH:
            return .notTLS
        case SSL_R_UNSUPPORTED_PROTOCOL, SSL_R_VERSION_TOO_LOW, SSL_R_VERSION_TOO_HIGH, SSL_R_NO_SHARED_CIPHER,
            SSL_R_NO_APPLICATION_PROTOCOL, SSL_R_NO_PROTOCOLS_AVAILABLE, SSL_R_NO_SUITABLE_SIGNATURE_ALGORITHM:
            return .negotiationFailed(text)
        case SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE: return .noCertificate
        case 1000..<1256: return .refusedByPeer(alert: alertName(reason - 1000))
        default: return .protocol(text)
        }
    }

    private func alertName(_ number: Int32) -> String {
        // OpenSSL 3.0 has no name for this alert of TLS 1.3.
        if number == TLS13_AD_CERTIFICATE_REQUIRED { return "certificate required" }
        return unsafe String(cString: SSL_alert_desc_string_long(number))
    }

    func refuse(_ reason: TLSFailure.CertificateError) { refusal = reason }

    // MARK: Session properties

    package var negotiatedProtocol: String? {
        var name: UnsafePointer<UInt8>?
        var count: UInt32 = 0
        unsafe SSL_get0_alpn_selected(ssl, &name, &count)
        guard let name = unsafe name, count > 0 else { return nil }
        return unsafe String(decoding: UnsafeBufferPointer(start: name, count: Int(count)), as: UTF8.self)
    }

    /// `TLSv1.3`, `TLSv1.2`.
    package var version: String { unsafe String(cString: SSL_get_version(ssl)) }

    package var cipherSuite: String {
        guard let cipher = unsafe SSL_get_current_cipher(ssl) else { return "" }
        return unsafe String(cString: SSL_CIPHER_get_name(cipher))
    }

    package var isResumed: Bool { unsafe SSL_session_reused(ssl) == 1 }

    /// The server name that the client requested (SNI).
    package var requestedServerName: String? {
        unsafe SSL_get_servername(ssl, TLSEXT_NAMETYPE_host_name).map { unsafe String(cString: $0) }
    }

    /// The failure, for logs.
    package var failure: String? { reason?.description }

    /// The common name of the peer's verified certificate; nil without one.
    package var peerCommonName: String? {
        material.configuration.verification == .required ? peerCertificate()?.commonName : nil
    }

    /// The issuer name of the peer's verified certificate; nil without one.
    package var peerIssuer: String? {
        material.configuration.verification == .required ? peerCertificate()?.issuer : nil
    }

    /// The serial number of the peer's verified certificate; nil without one.
    package var peerSerial: [UInt8]? {
        material.configuration.verification == .required ? peerCertificate()?.serial : nil
    }

    /// The cluster host that the peer's verified certificate names; nil for other certificates.
    package var peerHostName: String? {
        material.configuration.verification == .required ? peerCertificate()?.hostName : nil
    }

    /// Whether any certificate in the peer's chain is on the current revocation list, which may be newer than the handshake.
    package var isRevoked: Bool {
        guard let context, state == .established, context.hasRevocations else { return false }
        return context.revokes(verifiedChain)
    }

    private var verifiedChain: [Certificate] { unsafe PeerCertificateVerifier.certificates(in: SSL_get0_verified_chain(ssl)) }

    /// Whether the peer's CA was trusted at the handshake but has since been removed from the trust bundles.
    package var isDistrusted: Bool {
        guard let context, state == .established, context.hasDistrusted(since: material), let peer = peer() else { return false }
        return !context.trusts(peer.chain)
    }

    /// For a client: the subjects of the CAs that the server accepts. Empty if the server requested no certificate.
    package var acceptedCAs: [String] {
        guard material.configuration.role == .client, let names = unsafe SSL_get0_peer_CA_list(ssl) else { return [] }
        return unsafe (0..<covey_subjects_count(names)).map { unsafe Certificate.oneLine(covey_subjects_at(names, $0)) }
    }

    package func peerCertificate() -> Certificate? {
        guard let pointer = unsafe SSL_get1_peer_certificate(ssl) else { return nil }
        return unsafe Certificate(owned: pointer)
    }

    /// The peer's identity; nil if it presented no certificate.
    package func peer() -> TLSPeer? {
        guard let leaf = peerCertificate() else { return nil }
        let isVerified = material.configuration.verification == .required
        return TLSPeer(leaf, chain: isVerified ? verifiedChain : [], isVerified: isVerified)
    }

    // MARK: OpenSSL callbacks

    /// Returns the `TLSSession` that owns an OpenSSL `SSL` object. The session outlives all callbacks of that object.
    static func of(_ ssl: OpaquePointer?) -> TLSSession? {
        guard let ssl = unsafe ssl, let data = unsafe SSL_get_ex_data(ssl, 0) else { return nil }
        return unsafe Unmanaged<TLSSession>.fromOpaque(data).takeUnretainedValue()
    }

    /// Copies pending ciphertext into OpenSSL's buffer. Returns the number of bytes; 0 if there is none.
    fileprivate func readInput(_ destination: UnsafeMutablePointer<CChar>, _ capacity: Int) -> Int {
        guard let input = unsafe input else { return 0 }
        let count = min(capacity, input.count - inputStart)
        if count > 0 {
            unsafe UnsafeMutableRawPointer(destination).copyMemory(from: input.baseAddress! + inputStart, byteCount: count)
            inputStart += count
        }
        return count
    }

    fileprivate func appendOutput(_ source: UnsafePointer<CChar>, _ count: Int) {
        unsafe pending.append(contentsOf: UnsafeRawBufferPointer(start: source, count: count))
    }
}

/// The BIO that connects OpenSSL to a session's current buffers. Its method table is created once for the process.
/// Sendable: the table is never modified after init.
@safe private final class SessionBIO: @unchecked Sendable {
    // Written once in init, read-only afterwards.
    static let shared = SessionBIO()
    let method: OpaquePointer?

    private init() {
        unsafe method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "session")
        unsafe BIO_meth_set_read(method) { bio, destination, capacity in
            unsafe covey_bio_clear_retry(bio)
            guard let session = unsafe SessionBIO.session(bio), let destination = unsafe destination else { return -1 }
            let count = unsafe session.readInput(destination, Int(capacity))
            if count == 0 {
                unsafe covey_bio_retry_read(bio)
                return -1
            }
            return Int32(count)
        }
        unsafe BIO_meth_set_write(method) { bio, source, count in
            guard let session = unsafe SessionBIO.session(bio), let source = unsafe source else { return -1 }
            unsafe session.appendOutput(source, Int(count))
            return count
        }
        unsafe BIO_meth_set_ctrl(method) { _, command, _, _ in command == BIO_CTRL_FLUSH ? 1 : 0 }
    }

    private static func session(_ bio: OpaquePointer?) -> TLSSession? {
        guard let data = unsafe BIO_get_data(bio) else { return nil }
        return unsafe Unmanaged<TLSSession>.fromOpaque(data).takeUnretainedValue()
    }
}

/// A TLS session ticket, for resuming a session.
/// Sendable: it is never modified, and OpenSSL's reference counting is thread-safe.
@safe package final class TLSSessionTicket: @unchecked Sendable {
    let pointer: OpaquePointer
    init(owned pointer: OpaquePointer) { unsafe self.pointer = pointer }
    deinit { unsafe SSL_SESSION_free(pointer) }

    /// The certificate that the server presented in the original handshake.
    var certificate: Certificate? { unsafe SSL_SESSION_get0_peer(pointer).map { unsafe Certificate(shared: $0) } }

    /// Whether the server's certificate has expired. `now` is in seconds since 1970.
    package func isExpired(now: Int64) -> Bool { certificate.map { $0.notAfter < now } ?? true }
}
