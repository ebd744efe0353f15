// Verifies the peer's certificate: first the chain (by OpenSSL), then revocation of any certificate in it, then the allowed names and
// hosts, and, for incoming connections from members, the source address.

import COpenSSL
import Crypto
import Linux
import Primitives

enum PeerCertificateVerifier {
    /// Called during the handshake. Returns 1 to accept; otherwise the peer gets an alert, and the session reports the reason.
    static func verify(_ store: OpaquePointer, _ material: TLSMaterial) -> Int32 {
        let ssl = unsafe X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx())
        let session = unsafe TLSSession.of(OpaquePointer(ssl))
        // None of these rules apply if verification is disabled, for example with `insecureSkipVerify`.
        guard material.configuration.verification == .required else { return 1 }
        let purpose = material.configuration.role == .server ? X509_PURPOSE_SSL_CLIENT : X509_PURPOSE_SSL_SERVER
        guard unsafe SelfIssuedCertificateVerifier.verify(store, purpose: purpose) == 1 else {
            let code = unsafe X509_STORE_CTX_get_error(store)
            session?.refuse(reason(code, session))
            return 0
        }
        guard let leaf = unsafe X509_STORE_CTX_get0_cert(store) else { return 0 }
        let chain = unsafe certificates(in: X509_STORE_CTX_get0_chain(store))
        let presented = unsafe material.revocation == nil ? [] : certificates(in: X509_STORE_CTX_get0_untrusted(store))
        guard let failure = unsafe checkRevocation(chain, material, presented: presented) ?? checkLeaf(Certificate(shared: leaf), material)
        else {
            return 1
        }
        session?.refuse(failure)
        if case .revoked = failure {
            unsafe X509_STORE_CTX_set_error(store, X509_V_ERR_CERT_REVOKED)
        } else {
            // The peer receives "bad certificate", as from etcd's members.
            unsafe X509_STORE_CTX_set_error(store, X509_V_ERR_CERT_REJECTED)
        }
        return 0
    }

    /// The certificates in an OpenSSL stack.
    static func certificates(in stack: OpaquePointer?) -> [Certificate] {
        var all: [Certificate] = []
        for i in unsafe 0..<covey_certificates_count(stack) {
            if let next = unsafe covey_certificates_at(stack, i) { unsafe all.append(Certificate(shared: next)) }
        }
        return all
    }

    /// Checks every certificate of a verified chain, so that revoking an intermediate CA revokes everything that it has issued.
    /// As in etcd, a CA from the trust bundle counts only if the peer has sent it. It may have the serial number of one of its own leaves.
    static func checkRevocation(_ chain: [Certificate], _ material: TLSMaterial, presented: [Certificate] = [])
        -> TLSFailure.CertificateError?
    {
        guard let list = material.revocation else { return nil }
        let revoked = chain.first { certificate in
            guard list.contains(certificate.serial) else { return false }
            return !material.caSet.contains(certificate.fingerprint)
                || (chain.prefix(1) + presented).contains { $0.fingerprint == certificate.fingerprint }
        }
        guard let revoked else { return nil }
        return .revoked(serial: Hexadecimal.encode(revoked.serial))
    }

    /// Checks the allowed names and hosts. A client that resumes a session also applies this to the certificate from the original
    /// handshake.
    static func checkLeaf(_ leaf: Certificate, _ material: TLSMaterial) -> TLSFailure.CertificateError? {
        let configuration = material.configuration
        if !configuration.allowedCommonNames.isEmpty && !configuration.allowedCommonNames.contains(leaf.commonName) {
            return .commonName(found: leaf.commonName, allowed: configuration.allowedCommonNames)
        }
        if !configuration.allowedHosts.isEmpty && !configuration.allowedHosts.contains(where: { leaf.isValid(forHost: $0) }) {
            return .hostNotAllowed(allowed: configuration.allowedHosts)
        }
        return nil
    }

    private static func reason(_ code: Int32, _ session: TLSSession?) -> TLSFailure.CertificateError {
        switch code {
        case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT, X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
            X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT, X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN,
            X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE, X509_V_ERR_CERT_SIGNATURE_FAILURE, X509_V_ERR_CERT_UNTRUSTED:
            .unknownCA
        case X509_V_ERR_CERT_HAS_EXPIRED: .expired
        case X509_V_ERR_CERT_NOT_YET_VALID: .notYetValid
        case X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH: .wrongHost(wanted: session?.wantedHost ?? "")
        case X509_V_ERR_INVALID_PURPOSE: .wrongUsage
        default: .chain(unsafe String(cString: X509_verify_cert_error_string(Int(code))))
        }
    }
}

/// Checks the address of a peer connection against its certificate, unless this is switched off. A certificate without IP and DNS
/// names passes; otherwise one of its names must match. The check needs the resolver, which blocks, so it is not part of the
/// handshake. Call it on a thread that may wait, before using anything the peer sends.
package enum PeerAddressCheck {
    /// Whether the certificate's names match the address `remote`. `forward` and `reverse` perform the DNS lookups.
    package static func accepts(
        dnsNames: [String], ipAddresses: [[UInt8]], remote: [UInt8], reverse: ([UInt8]) -> [String],
        forward: (String) -> [[UInt8]]
    ) -> Bool {
        if dnsNames.isEmpty && ipAddresses.isEmpty { return true }
        if ipAddresses.contains(remote) { return true }
        if dnsNames.isEmpty { return false }
        for name in reverse(remote).map(canonical) {
            for wanted in dnsNames.map(canonical) {
                if name == wanted { return true }
                if wanted.hasPrefix("*."), name.hasSuffix(wanted.dropFirst()) { return true }
            }
        }
        return dnsNames.contains { !$0.hasPrefix("*") && forward($0).contains(remote) }
    }

    /// The reason for rejecting a certificate, worded as in etcd's log because operators search for that text.
    package static func refusal(_ peer: TLSPeer, remoteHost: String) -> String {
        guard peer.dnsNames.isEmpty else {
            let names = peer.dnsNames.map { "\"\($0)\"" }.joined(separator: " ")
            return "tls: \"\(remoteHost)\" does not match any of DNSNames [\(names)]"
        }
        return "x509: certificate is valid for \(peer.ipAddresses.map(IPAddressText.format).joined(separator: ", ")), not \(remoteHost)"
    }

    /// Checks the address against the certificate without DNS. Returns nil if the result depends on a DNS lookup.
    package static func acceptsWithoutNames(_ peer: TLSPeer, remoteHost: String) -> Bool? {
        guard let remote = IPAddressText.parse(remoteHost) else { return false }
        let accepted = accepts(
            dnsNames: peer.dnsNames, ipAddresses: peer.ipAddresses, remote: remote, reverse: { _ in [] }, forward: { _ in [] })
        return accepted || peer.dnsNames.isEmpty ? accepted : nil
    }

    /// Checks the address against the certificate, with blocking DNS lookups where needed.
    package static func accepts(_ peer: TLSPeer, remoteHost: String) -> Bool {
        guard let remote = IPAddressText.parse(remoteHost) else { return false }
        return accepts(
            dnsNames: peer.dnsNames, ipAddresses: peer.ipAddresses, remote: remote, reverse: SystemResolver.names,
            forward: SystemResolver.addresses)
    }

    private static func canonical(_ name: String) -> String {
        (name.hasSuffix(".") ? String(name.dropLast()) : name).lowercased()
    }
}

enum SystemResolver {
    static func addresses(_ name: String) -> [[UInt8]] {
        // A name that cannot be resolved matches no address, whatever the reason.
        (try? SocketAddress.resolve(host: name, port: "0"))?.compactMap { IPAddressText.parse($0.host) } ?? []
    }

    static func names(_ address: [UInt8]) -> [String] {
        guard let resolved = try? SocketAddress.resolve(host: IPAddressText.format(address), port: "0").first else { return [] }
        return resolved.reverseName().map { [$0] } ?? []
    }
}
