// What a socket tells its connection, which reads and writes plain bytes and does not know who encrypts.

import Linux
import Primitives

/// Is told what happens on a socket.
protocol SocketOwner: AnyObject {
    /// Asked before each read. The owner says when to go on, with `read`.
    func mayRead() -> Bool
    /// Borrowed, and empty when the peer sent only bytes of TLS.
    func received(_ bytes: RawSpan)
    /// There is something to send, or room to send more: call `drain`.
    func roomAvailable()
    func happened(_ event: SocketEvent)
}

enum SocketEvent: Sendable {
    /// The first byte shows that the peer does not use TLS.
    case cleartext
    /// TLS is established.
    case secured(SecuredPeer)
    /// There was no agreement on TLS. The peer has been told.
    case refused(reason: String, serverName: String)
    /// The peer has closed its TLS session, so nothing more can be sent to it.
    case tlsEnded
    /// The peer sends no more, but may still read.
    case inputEnded
    /// The authority of the peer's certificate was trusted when the connection began, but no longer is.
    case distrusted
    /// The connection is over.
    case gone
}

/// What a TLS handshake has shown about a peer.
struct SecuredPeer: Sendable {
    var commonName: String?
    var issuer: String?
    var isHost: Bool
    var certificate: ShownCertificate?
    /// The protocol that both sides have agreed on (ALPN).
    var applicationProtocol: String?

    init(_ tls: any TransportSecurity) {
        commonName = tls.peerCommonName
        issuer = tls.peerIssuer
        isHost = tls.peerIsHost
        certificate = tls.shownCertificate
        applicationProtocol = tls.negotiatedProtocol
    }
}
