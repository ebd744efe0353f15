// The interface through which connections use TLS, and its implementation by `TLSSession`.

import Crypto
import TLS

/// A TLS engine that converts between the socket's ciphertext and the connection's plaintext.
package protocol TLSEngine: AnyObject {
    /// Consumes ciphertext from the peer. Appends plaintext to `plain`, and bytes to send to `cipher`. Returns false when the session is
    /// over.
    func receive(_ bytes: RawSpan, plain: inout [UInt8], cipher: inout [UInt8]) -> Bool
    /// Encrypts `plain` and appends the result to `cipher`.
    func encrypt(_ plain: RawSpan, cipher: inout [UInt8]) -> Bool
    var isEstablished: Bool { get }
    /// Why the session failed, for the log.
    var failure: String? { get }
    var negotiatedProtocol: String? { get }
    var peerCommonName: String? { get }
    var peerIssuer: String? { get }
    var peerSerial: [UInt8]? { get }
    /// The cluster host that the peer's verified certificate names; nil for other certificates.
    var peerHostName: String? { get }
    /// A certificate in the peer's chain was revoked after the connection began.
    var isRevoked: Bool { get }
    /// The peer's CA was trusted at the handshake, but no longer is.
    var isDistrusted: Bool { get }
    /// The verified certificate. It is read once, when the connection begins.
    var verifiedCertificate: VerifiedClientCertificate? { get }
    /// The server name that the client requested (SNI).
    var requestedServerName: String? { get }
    func shutdown(cipher: inout [UInt8])
}

extension TLSSession: TLSEngine {
    package var verifiedCertificate: VerifiedClientCertificate? {
        guard let peer = peer(), peer.isVerified, let leaf = peer.chain.first, let ca = peer.chain.last else { return nil }
        return VerifiedClientCertificate(
            subject: leaf.subject, issuer: leaf.issuer, ca: ca.subject, serial: leaf.serial, notBefore: leaf.notBefore,
            notAfter: leaf.notAfter, isProbe: requestedServerName == VerifiedClientCertificate.probeServerName)
    }
}
