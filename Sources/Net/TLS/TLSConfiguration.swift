// The TLS settings of a server or client, built from flags. `TLSContext` creates sessions from them.

import Crypto

package enum TLSVersion: String, Sendable, Comparable {
    case tls12 = "TLS1.2", tls13 = "TLS1.3"

    package struct UnknownVersionError: Error, Equatable, CustomStringConvertible {
        package var name: String
        package var description: String { "unexpected TLS version \"\(name)\" (must be one of: TLS1.2, TLS1.3)" }
    }

    /// Returns nil for an empty string, which selects the library's default.
    package static func parse(_ name: String) throws(UnknownVersionError) -> TLSVersion? {
        if name.isEmpty { return nil }
        guard let version = TLSVersion(rawValue: name) else { throw UnknownVersionError(name: name) }
        return version
    }

    package static func < (a: TLSVersion, b: TLSVersion) -> Bool { a == .tls12 && b == .tls13 }
}

package struct TLSConfiguration: Sendable, Equatable {
    package enum Role: Sendable, Equatable { case server, client }

    package enum PeerVerification: Sendable, Equatable {
        /// Servers request no client certificate, and clients accept any server certificate.
        case none
        /// The peer must present a certificate from a trusted CA.
        case required
    }

    package var role: Role
    /// The PEM file with the certificate chain, leaf first. Required for servers; clients present it if the server requests one.
    package var certificateFile = ""
    package var keyFile = ""
    /// PEM bundles with trusted CAs; empty for the system's own.
    package var trustedCAFiles: [String] = []
    /// A revocation list in PEM or DER. A peer is rejected if any certificate in its verified chain is listed.
    package var revocationFile = ""
    package var verification: PeerVerification
    /// The peer certificate must have one of these common names; empty for any.
    package var allowedCommonNames: [String] = []
    /// The peer certificate must be valid for one of these hosts or addresses; empty for any.
    package var allowedHosts: [String] = []
    package var minimumVersion = TLSVersion.tls12
    package var maximumVersion: TLSVersion?
    /// The cipher suites, by their Go names; empty for the defaults.
    package var cipherSuites: [String] = []
    /// The ALPN protocols in order of preference. If empty, ALPN is not used.
    package var applicationProtocols: [String] = []
    /// Clients verify this name instead of the host to which they connect.
    package var serverName = ""
    /// Clients that verify an address, which cannot be sent as a server name (SNI), send this instead.
    package var indicatedName = ""
    /// Reject key files that are world-readable.
    package var rejectsWorldReadableKeys = false

    package static func server(
        certificate: String, key: String, trustedCA: String? = nil, requireClientCertificate: Bool? = nil
    ) -> TLSConfiguration {
        var configuration = TLSConfiguration(role: .server, verification: .none)
        configuration.certificateFile = certificate
        configuration.keyFile = key
        configuration.trustedCAFiles = trustedCA.map { [$0] } ?? []
        // As in etcd, setting a trusted CA makes client certificates mandatory by default.
        configuration.verification = requireClientCertificate ?? (trustedCA != nil) ? .required : .none
        configuration.applicationProtocols = ["h2", "http/1.1"]
        return configuration
    }

    package static func client(
        trustedCA: String? = nil, certificate: String = "", key: String = "", insecureSkipVerify: Bool = false
    ) -> TLSConfiguration {
        var configuration = TLSConfiguration(role: .client, verification: insecureSkipVerify ? .none : .required)
        configuration.trustedCAFiles = trustedCA.map { [$0] } ?? []
        configuration.certificateFile = certificate
        configuration.keyFile = key
        configuration.applicationProtocols = ["h2"]
        return configuration
    }

    package init(role: Role, verification: PeerVerification) {
        self.role = role
        self.verification = verification
    }

    /// Validates the settings without reading any file.
    package func check() throws(TLSError) {
        if certificateFile.isEmpty != keyFile.isEmpty {
            throw .configuration("certificate and key must be given together (certificate \"\(certificateFile)\", key \"\(keyFile)\")")
        }
        if role == .server && certificateFile.isEmpty { throw .configuration("a TLS server needs a certificate and a key") }
        if let maximumVersion, maximumVersion < minimumVersion {
            throw .configuration("min version (\(minimumVersion.rawValue)) is greater than max version (\(maximumVersion.rawValue))")
        }
        if minimumVersion == .tls13 && !cipherSuites.isEmpty {
            throw .configuration("cipher suites cannot be configured when only TLS1.3 is enabled")
        }
        do throws(CipherSuiteNames.UnknownSuiteError) { _ = try CipherSuiteNames.openSSLNames(cipherSuites) } catch {
            throw .cipherSuite(error)
        }
        if role == .server && applicationProtocols.contains("h2") && maximumVersion != .tls13
            && !CipherSuiteNames.allowsHTTP2(cipherSuites)
        {
            throw .configuration(
                "HTTP/2 requires a cipher suite that is not configured: add TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 or "
                    + "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
        }
    }
}

/// Why a context cannot be created, or a handshake failed.
package enum TLSError: Error, Equatable, Sendable, CustomStringConvertible {
    case configuration(String)
    case files(PKIError)
    case cipherSuite(CipherSuiteNames.UnknownSuiteError)
    case library(String)

    package var description: String {
        switch self {
        case .configuration(let text): text
        case .files(let error): "\(error)"
        case .cipherSuite(let error): "\(error)"
        case .library(let text): "TLS: \(text)"
        }
    }
}
