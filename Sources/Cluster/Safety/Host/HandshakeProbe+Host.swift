// TLS handshakes with this host's certificates.

import IO
import Rules

extension HandshakeProbe {
    /// Uses the member's certificate for `role` in `directory`.
    package static func of(_ role: CARole, _ directory: String) -> HandshakeProbe {
        HandshakeProbe(
            trustedCA: "\(directory)/\(role.bundle)", certificate: "\(directory)/\(role.rawValue).crt",
            key: "\(directory)/\(role.rawValue).key")
    }

    package static func ofAgent(_ paths: ClusterPaths) -> HandshakeProbe {
        HandshakeProbe(trustedCA: paths.ca, certificate: paths.certificate, key: paths.key, usesHTTP2: true)
    }
}
