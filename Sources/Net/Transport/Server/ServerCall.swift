// A handle for a request in progress. It is a small value that may outlive the request; responding to a finished request does nothing.

import GRPC
import HTTP2
import Primitives

package struct ServerCall: Sendable, Hashable {
    package var connection: Int32
    package var slot: Int32
    package var serial: UInt64
}

extension ServerCall {
    /// Identifies a whole connection, using a serial number that no call has.
    init(of connection: Int32) { self.init(connection: connection, slot: 0, serial: .max) }
}

/// Notified when a call ends before its response: the client cancelled it, its deadline passed, or the connection broke.
package protocol CallCancellationObserver: AnyObject {
    func cancelled(_ call: ServerCall)
}

/// The server-side handler of one streaming call. It is created when the call starts and released when the call ends.
package protocol StreamHandler: AnyObject {
    /// Called for each client message. The bytes are valid only during the call.
    func message(_ message: RawSpan)
    /// Called when the client has sent its last message.
    func halfClosed()
    /// Called when the call ends without `finish`, because it was cancelled, missed its deadline or lost its connection. Nothing
    /// can be sent any more.
    func cancelled()
    /// Called when the send queue has drained to 32 KiB, after `send` had filled it beyond `HTTPServer.Limits.highWater`.
    func writable()
}

/// Receives the body of an HTTP/1.1 request in chunks. It is released when the body is complete or the response has been sent.
package protocol HTTPBodyReceiver: AnyObject {
    /// The bytes are valid only during the call.
    func received(_ bytes: RawSpan)
    /// Called when the body is complete. The connection reads no further request before that.
    func ended()
    /// The connection broke, or the body is malformed. No more callbacks follow, and no response can be sent.
    func failed()
}

/// The identity of the peer of a connection.
package struct PeerIdentity: Sendable, Equatable {
    package var address: String
    /// The name in the verified client certificate; nil without one.
    package var commonName: String?
    /// The issuer of the verified client certificate; nil without one.
    package var issuer: String?
    /// The serial number of the verified client certificate; nil without one.
    package var serial: [UInt8]?
    /// The cluster host that the verified client certificate names; nil for other certificates.
    package var hostName: String?
    /// Whether the client says that the connection is for a connector's probes.
    package var isProbe = false
    package var isTLS: Bool

    /// Whether the certificate belongs to one of the cluster's hosts.
    package var isHost: Bool { hostName != nil }

    /// The address without the port.
    package var host: String { Self.host(of: address) }

    /// Removes the port from `10.0.0.5:41234` or `[::1]:41234`. The path of a socket file stays as it is.
    package static func host(of address: String) -> String {
        guard !address.hasPrefix("/"), let colon = address.lastIndex(of: ":") else { return address }
        return address[..<colon].filter { $0 != "[" && $0 != "]" }
    }

    package init(address: String = "", commonName: String? = nil, issuer: String? = nil, isTLS: Bool = false) {
        self.address = address
        self.commonName = commonName
        self.issuer = issuer
        self.isTLS = isTLS
    }
}

/// The deadline, peer and metadata of a call. Valid only while the handler is being invoked.
package struct CallContext {
    package let call: ServerCall
    /// The call's deadline on the monotonic clock, in nanoseconds; zero if it has none.
    package let deadline: UInt64
    let source: ConnectionKind

    enum ConnectionKind {
        case local(HTTP2Responder)
        case proxied(ConnectionProxy)
    }

    package var peer: PeerIdentity {
        switch source {
        case .local(let responder): responder.connection.identity.peer
        case .proxied(let connection): connection.identity.peer
        }
    }

    /// Whether the peer has a verified certificate with a common name. Runs for every call, so it avoids copying `peer`.
    package var hasPeerName: Bool {
        switch source {
        case .local(let responder): responder.connection.identity.peer.commonName != nil
        case .proxied(let connection): connection.identity.peer.commonName != nil
        }
    }

    /// Calls `body` with the request's headers. Returns nil without calling it if the request has no custom metadata.
    @inline(__always)
    func withMetadata<Result>(_ body: (HeaderFieldList) -> Result?) -> Result? {
        switch source {
        case .local(let responder): responder.session.withStream(Int(call.slot)) { $0.parsedHead.hasMetadata ? body($0.head) : nil }
        case .proxied(let connection): connection.head.isEmpty ? nil : body(connection.head)
        }
    }

    /// The first value of a request header.
    package func metadata(_ name: StaticString) -> [UInt8]? { withMetadata { $0[name] } }

    /// Whether the first value of a request header equals `value`, without copying it.
    package func hasMetadata(_ name: StaticString, _ value: [UInt8]) -> Bool { withMetadata { $0.has(name, value) } ?? false }

    package func metadataText(_ name: StaticString) -> String? {
        metadata(name).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Whether the request has only the standard gRPC headers, so that metadata lookups can be skipped.
    package var hasNoMetadata: Bool { withMetadata { _ in false } ?? true }

    /// All fields except the pseudo-headers; none when `hasNoMetadata`.
    package var allMetadata: [(name: String, value: [UInt8])] {
        var all: [(name: String, value: [UInt8])] = []
        _ = withMetadata { head in
            head.forEach { name, value in
                if name.first != 0x3a { all.append((String(decoding: name, as: UTF8.self), Array(value))) }
            }
        }
        return all
    }
}
