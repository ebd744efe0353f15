// TLS handshakes with this host's certificates.

import IO
import Inventory
import Rules

extension HandshakeProbe {
    /// Uses the member's certificate for `role` in `directory`. A peer port is tried from the peer address of `own`.
    package static func of(_ role: CARole, _ directory: String, from own: Inventory.Host?) -> HandshakeProbe {
        var probe = HandshakeProbe(
            trustedCA: "\(directory)/\(role.bundle)", certificate: "\(directory)/\(role.rawValue).crt",
            key: "\(directory)/\(role.rawValue).key")
        if role == .peer { probe.source = own?.peerAddress }
        return probe
    }

    package static func ofAgent(_ paths: ClusterPaths) -> HandshakeProbe {
        HandshakeProbe(trustedCA: paths.ca, certificate: paths.certificate, key: paths.key, usesHTTP2: true)
    }
}
