// An immutable SSL_CTX with the certificate, key, CAs and revocation list from which it was built. Each reload creates a new instance.

import COpenSSL
import Crypto
import Glibc
import Linux
import Primitives

// Sendable: immutable after init; OpenSSL contexts may be used from several threads at once.
@safe final class TLSMaterial: @unchecked Sendable {
    let configuration: TLSConfiguration
    let revocation: RevocationList?
    /// The certificate that is presented to peers.
    let certificate: Certificate?
    /// The fingerprints of the CAs in the trust bundles; empty if the system's CAs are trusted or verification is off.
    let caSet: Set<[UInt8]>
    /// How many reloads so far have removed a CA. Sessions compare it to detect that their peer's CA may no longer be trusted.
    let caRemovals: Int
    private let owned: OwnedSSLContext
    var context: OpaquePointer { unsafe owned.pointer }
    /// The ALPN protocol list in wire format, with a length prefix before each name.
    private let protocols: [UInt8]

    /// Loads the files. `former` is the instance that this one replaces in a reload.
    init(_ configuration: TLSConfiguration, after former: TLSMaterial? = nil) throws(TLSError) {
        try configuration.check()
        self.configuration = configuration
        do throws(PKIError) {
            revocation = configuration.revocationFile.isEmpty ? nil : try RevocationList.load(configuration.revocationFile)
        } catch { throw .files(error) }
        let method = unsafe configuration.role == .server ? TLS_server_method() : TLS_client_method()
        guard let context = unsafe SSL_CTX_new(method) else { throw .library(OpenSSLErrorQueue.take()) }
        owned = unsafe OwnedSSLContext(context)
        protocols = configuration.applicationProtocols.flatMap { [UInt8($0.utf8.count)] + Array($0.utf8) }
        certificate = unsafe try Self.loadPair(configuration, context)
        let caSet = unsafe try Self.loadCAs(configuration, context)
        self.caSet = caSet
        caRemovals = former.map { $0.caRemovals + ($0.caSet.isSubset(of: caSet) ? 0 : 1) } ?? 0
        unsafe try Self.chooseCiphers(configuration, context)
        setOptions()
    }

    private static func loadPair(_ configuration: TLSConfiguration, _ context: OpaquePointer) throws(TLSError) -> Certificate? {
        guard !configuration.certificateFile.isEmpty else { return nil }
        let chain: [Certificate]
        do throws(PKIError) {
            chain = try Certificate.load(configuration.certificateFile)
            let key = try PrivateKey.load(configuration.keyFile, mustBePrivate: configuration.rejectsWorldReadableKeys)
            guard chain[0].belongs(to: key) else {
                throw .mismatch(certificate: configuration.certificateFile, key: configuration.keyFile)
            }
            ERR_clear_error()
            guard unsafe SSL_CTX_use_certificate(context, chain[0].pointer) == 1,
                unsafe SSL_CTX_use_PrivateKey(context, key.pointer) == 1
            else {
                throw .malformedCertificate(source: configuration.certificateFile, reason: OpenSSLErrorQueue.take())
            }
            for certificate in chain.dropFirst() { unsafe covey_add_chain(context, certificate.pointer) }
        } catch { throw .files(error) }
        return chain[0]
    }

    private static func loadCAs(
        _ configuration: TLSConfiguration, _ context: OpaquePointer
    ) throws(TLSError) -> Set<[UInt8]> {
        guard configuration.verification == .required else { return [] }
        if configuration.trustedCAFiles.isEmpty {
            unsafe SSL_CTX_set_default_verify_paths(context)
            // The default paths are those of Debian, where the binary was built. These are the bundles of RHEL and SUSE.
            for bundle in ["/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"] where unsafe getenv("SSL_CERT_FILE") == nil {
                unsafe SSL_CTX_load_verify_file(context, bundle)
            }
            ERR_clear_error()
            return []
        }
        var all: Set<[UInt8]> = []
        let store = unsafe SSL_CTX_get_cert_store(context)
        for file in configuration.trustedCAFiles {
            let caSet: [Certificate]
            do throws(PKIError) { caSet = try Certificate.load(file) } catch { throw .files(error) }
            for ca in caSet {
                all.insert(ca.fingerprint)
                unsafe X509_STORE_add_cert(store, ca.pointer)
                if configuration.role == .server { unsafe SSL_CTX_add_client_CA(context, ca.pointer) }
            }
        }
        unsafe GoVerificationRules.apply(to: store)
        return all
    }

    private static func chooseCiphers(_ configuration: TLSConfiguration, _ context: OpaquePointer) throws(TLSError) {
        let chosen: [String]
        do throws(CipherSuiteNames.UnknownSuiteError) {
            chosen =
                configuration.cipherSuites.isEmpty
                ? CipherSuiteNames.defaults : try CipherSuiteNames.openSSLNames(configuration.cipherSuites)
        } catch { throw .cipherSuite(error) }
        // If all given suites are those of TLS 1.3, which have no effect here, TLS 1.2 keeps its defaults.
        let list = chosen.isEmpty ? CipherSuiteNames.defaults : chosen
        guard unsafe SSL_CTX_set_cipher_list(context, list.joined(separator: ":")) == 1 else {
            ERR_clear_error()
            throw .configuration(
                "none of the cipher suites is available: \(configuration.cipherSuites.joined(separator: ","))")
        }
        let lowest = configuration.minimumVersion == .tls13 ? TLS1_3_VERSION : TLS1_2_VERSION
        let highest = configuration.maximumVersion == .tls12 ? TLS1_2_VERSION : TLS1_3_VERSION
        guard unsafe covey_min_version(context, lowest) == 1, unsafe covey_max_version(context, highest) == 1 else {
            throw .library(OpenSSLErrorQueue.take())
        }
    }

    private func setOptions() {
        unsafe SSL_CTX_set_options(
            context, SSLOption.noRenegotiation | SSLOption.noCompression | SSLOption.ignoreUnexpectedEnd)
        // Idle connections release their buffers, which are 32 kB each way.
        unsafe covey_add_mode(context, Int(SSL_MODE_RELEASE_BUFFERS | SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER))
        unsafe covey_read_ahead(context)
        unsafe SSL_CTX_set_default_read_buffer_len(context, 0)
        let asksPeer = configuration.verification == .required
        let mode = asksPeer ? SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT : SSL_VERIFY_NONE
        unsafe SSL_CTX_set_verify(context, mode, nil)
        unsafe SSL_CTX_set_cert_verify_callback(context, verifyChain, Unmanaged.passUnretained(self).toOpaque())
        switch configuration.role {
        case .server:
            // Resumption uses tickets instead of a session cache, so it costs the server no memory. Tickets are disabled if clients must
            // present a certificate: a resuming client presents none, so the chain's validity dates and CAs would not be checked again. A
            // full handshake costs a few hundred microseconds more, once per connection.
            unsafe covey_session_cache(context, Int(SSL_SESS_CACHE_OFF))
            unsafe SSL_CTX_set_num_tickets(context, asksPeer ? 0 : 1)
            if asksPeer { unsafe SSL_CTX_set_options(context, SSLOption.noTicket) }
            let id = Array("covey".utf8)
            unsafe SSL_CTX_set_session_id_context(context, id, UInt32(id.count))
            if !protocols.isEmpty {
                unsafe SSL_CTX_set_alpn_select_cb(context, selectProtocol, Unmanaged.passUnretained(self).toOpaque())
            }
        case .client:
            unsafe covey_session_cache(context, Int(SSL_SESS_CACHE_CLIENT | SSL_SESS_CACHE_NO_INTERNAL))
            unsafe SSL_CTX_sess_set_new_cb(context, keepTicket)
            if !protocols.isEmpty { unsafe SSL_CTX_set_alpn_protos(context, protocols, UInt32(protocols.count)) }
        }
    }

    /// Selects the ALPN protocol: the first configured one that the client also offers. Returns its position in `offered`.
    fileprivate func choose(_ offered: UnsafeBufferPointer<UInt8>) -> (offset: Int, count: Int)? {
        for wanted in configuration.applicationProtocols {
            var at = 0
            while at < offered.count {
                let count = unsafe Int(offered[at])
                guard at + 1 + count <= offered.count else { return nil }
                if unsafe offered[(at + 1)..<(at + 1 + count)].elementsEqual(wanted.utf8) { return (at + 1, count) }
                at += 1 + count
            }
        }
        return nil
    }
}

/// Owns an SSL_CTX and frees it with the last reference, even when creating the material fails halfway.
@safe private final class OwnedSSLContext {
    let pointer: OpaquePointer
    init(_ pointer: OpaquePointer) { unsafe self.pointer = pointer }
    deinit { unsafe SSL_CTX_free(pointer) }
}

/// Constants whose C macros Swift cannot import.
enum SSLOption {
    static let ignoreUnexpectedEnd: UInt64 = 1 << 7
    static let noTicket: UInt64 = 1 << 14
    static let noCompression: UInt64 = 1 << 17
    static let noRenegotiation: UInt64 = 1 << 30
}

// MARK: OpenSSL callbacks

/// Replaces OpenSSL's verification callback: verifies the chain, and then applies `PeerCertificateVerifier`.
private func verifyChain(_ store: OpaquePointer?, _ argument: UnsafeMutableRawPointer?) -> Int32 {
    unsafe Unmanaged<TLSMaterial>.fromOpaque(argument.unsafelyUnwrapped)._withUnsafeGuaranteedRef { material in
        unsafe PeerCertificateVerifier.verify(store.unsafelyUnwrapped, material)
    }
}

private func selectProtocol(
    _: OpaquePointer?, _ out: UnsafeMutablePointer<UnsafePointer<UInt8>?>?, _ outCount: UnsafeMutablePointer<UInt8>?,
    _ offered: UnsafePointer<UInt8>?, _ offeredCount: UInt32, _ argument: UnsafeMutableRawPointer?
) -> Int32 {
    unsafe Unmanaged<TLSMaterial>.fromOpaque(argument.unsafelyUnwrapped)._withUnsafeGuaranteedRef { material in
        let list = unsafe UnsafeBufferPointer(start: offered, count: Int(offeredCount))
        guard let chosen = unsafe material.choose(list) else { return SSL_TLSEXT_ERR_ALERT_FATAL }
        unsafe out?.pointee = offered.unsafelyUnwrapped + chosen.offset
        unsafe outCount?.pointee = UInt8(chosen.count)
        return SSL_TLSEXT_ERR_OK
    }
}

/// Stores a new ticket in the client's session. Returning 1 takes ownership of the reference.
private func keepTicket(_ ssl: OpaquePointer?, _ ticket: OpaquePointer?) -> Int32 {
    guard let session = unsafe TLSSession.of(ssl), let ticket = unsafe ticket else { return 0 }
    unsafe session.ticket = TLSSessionTicket(owned: ticket)
    return 1
}
