// The reason why a TLS connection failed.

package enum TLSFailure: Error, Equatable, Sendable, CustomStringConvertible {
    /// The first bytes were not TLS. Either a cleartext client uses a TLS port, or the other way round.
    case notTLS
    /// The two sides have no version, suite or application protocol in common.
    case negotiationFailed(String)
    case noCertificate
    case certificate(CertificateError)
    /// The peer rejected the connection with a TLS alert.
    case refusedByPeer(alert: String)
    /// The connection ended during the handshake.
    case ended
    case `protocol`(String)

    package enum CertificateError: Error, Equatable, Sendable, CustomStringConvertible {
        case unknownCA
        case expired
        case notYetValid
        case revoked(serial: String)
        case wrongHost(wanted: String)
        case commonName(found: String, allowed: [String])
        case hostNotAllowed(allowed: [String])
        /// The source address of an incoming connection matches none of the names and addresses in its certificate.
        case remoteAddress(String)
        case wrongUsage
        case chain(String)

        package var description: String {
            switch self {
            case .unknownCA: "certificate signed by unknown authority"
            case .expired: "certificate has expired"
            case .notYetValid: "certificate is not yet valid"
            case .revoked(let serial): "certificate serial \(serial) revoked"
            case .wrongHost(let wanted): "certificate is not valid for \(wanted)"
            case .commonName(let found, let allowed):
                "client certificate authentication failed: common name \"\(found)\" is not one of the allowed: "
                    + allowed.joined(separator: ", ")
            case .hostNotAllowed(let allowed):
                "client certificate authentication failed: certificate matches no allowed host: \(allowed.joined(separator: ", "))"
            case .remoteAddress(let address): "certificate does not match the remote address \(address)"
            case .wrongUsage: "certificate's extended key usage does not allow this use"
            case .chain(let reason): reason
            }
        }
    }

    package var description: String {
        switch self {
        case .notTLS: "tls: first record does not look like a TLS handshake"
        case .negotiationFailed(let what): what
        case .noCertificate: "tls: client didn't provide a certificate"
        case .certificate(let reason): Self.certificatePrefix + reason.description
        case .refusedByPeer(let alert): "remote error: tls: \(alert)"
        case .ended: "EOF"
        case .protocol(let text): text
        }
    }

    private static let certificatePrefix = "tls: failed to verify certificate: "

    /// The reason in a `description`, if it is the chain or the usage of a certificate. etcd might judge only those differently.
    package static func chainProblem(in text: String) -> String? {
        guard text.hasPrefix(certificatePrefix) else { return nil }
        let reason = String(text.dropFirst(certificatePrefix.count))
        let isDated = [CertificateError.expired, .notYetValid].contains { $0.description == reason }
        return isDated || reason.hasSuffix(" revoked") || reason.hasPrefix("client certificate authentication failed") ? nil : reason
    }

    /// Whether a `description` means that a certificate has expired, either the peer's or (according to its alert) our own.
    package static func indicatesExpiry(_ text: String) -> Bool {
        text.contains(CertificateError.expired.description) || text.contains("remote error: tls: certificate expired")
    }
}
