// The interface between a socket and its connection, which handles only plaintext.

import Linux
import Primitives

/// Receives a socket's data and events.
protocol SocketOwner: AnyObject {
    /// Called before each read. After returning false, the owner resumes reading with `read`.
    func mayRead() -> Bool
    /// The bytes are valid only during the call. They are empty if the peer sent only TLS protocol data.
    func received(_ bytes: RawSpan)
    /// The socket has pending output or has become writable: call `drain`.
    func canSendMore()
    func handleSocketEvent(_ event: SocketEvent)
}

enum SocketEvent: Sendable {
    /// The first byte shows that the peer does not use TLS.
    case cleartext
    /// TLS is established.
    case secured(TLSHandshakeResult)
    /// The TLS handshake failed. The peer is sent an alert.
    case refused(reason: String, serverName: String)
    /// The peer has closed its TLS session, so nothing more can be sent to it.
    case tlsEnded
    /// The peer has half-closed the connection: it sends no more, but may still read.
    case inputEnded
    /// The CA of the peer's certificate was trusted at the handshake, but no longer is.
    case distrusted
    /// The connection is closed or broken.
    case gone
}

/// The peer's identity and protocol, as established by a TLS handshake.
struct TLSHandshakeResult: Sendable {
    var commonName: String?
    var issuer: String?
    var serial: [UInt8]?
    var hostName: String?
    var certificate: VerifiedClientCertificate?
    /// The protocol that both sides have agreed on (ALPN).
    var applicationProtocol: String?

    init(_ tls: any TLSEngine) {
        commonName = tls.peerCommonName
        issuer = tls.peerIssuer
        serial = tls.peerSerial
        hostName = tls.peerHostName
        certificate = tls.verifiedCertificate
        applicationProtocol = tls.negotiatedProtocol
    }
}
