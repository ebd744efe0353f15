// Translates Go's cipher suite names, which --cipher-suites accepts, to OpenSSL's.

package enum CipherSuiteNames {
    package struct UnknownSuiteError: Error, Equatable, CustomStringConvertible {
        package var name: String
        package init(name: String) { self.name = name }
        package var description: String { "unexpected TLS cipher suite \"\(name)\"" }
    }

    /// Returns OpenSSL's names for the TLS 1.2 suites in `names`, in order. TLS 1.3 suites are accepted but ignored, because all three are
    /// always enabled. RC4 suites are ignored too, because OpenSSL does not provide them.
    package static func openSSLNames(_ names: [String]) throws(UnknownSuiteError) -> [String] {
        var result: [String] = []
        for name in names {
            guard let known = table[name] else { throw UnknownSuiteError(name: name) }
            if !known.isEmpty { result.append(known) }
        }
        return result
    }

    /// Whether these suites include one that HTTP/2 requires (ECDHE with AES-128-GCM). Without one, clients may refuse to connect.
    package static func allowsHTTP2(_ names: [String]) -> Bool {
        names.isEmpty || names.contains { $0.hasPrefix("TLS_ECDHE_") && $0.hasSuffix("_WITH_AES_128_GCM_SHA256") }
    }

    /// The default suites: only those with forward secrecy and authenticated encryption.
    static let defaults = [
        "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384",
        "ECDHE-RSA-AES256-GCM-SHA384", "ECDHE-ECDSA-CHACHA20-POLY1305", "ECDHE-RSA-CHACHA20-POLY1305",
    ]

    /// Maps Go's names to OpenSSL's. An empty string marks a suite that is accepted but ignored.
    private static let table: [String: String] = [
        "TLS_RSA_WITH_RC4_128_SHA": "",
        "TLS_RSA_WITH_3DES_EDE_CBC_SHA": "DES-CBC3-SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
        "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
        "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
        "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
        "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA": "",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_RC4_128_SHA": "",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA": "ECDHE-RSA-DES-CBC3-SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
        "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_AES_128_GCM_SHA256": "",
        "TLS_AES_256_GCM_SHA384": "",
        "TLS_CHACHA20_POLY1305_SHA256": "",
    ]
}
