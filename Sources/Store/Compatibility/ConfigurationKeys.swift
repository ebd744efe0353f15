/// Which key of etcd's configuration file stands for which flag. A path is in lower case, with a dot after each section.
///
/// Most flags are keys at the top level. One that has its place in a section means nothing at the top level.
package enum ConfigurationKeys {
    /// Nil if etcd ignores this path although it is the name of a flag. Any other unknown path is returned as it is.
    package static func flag(at path: String) -> String? {
        if let entry = nested.first(where: { $0.path == path }) { return entry.flag }
        if path == "experimental-snapshot-catch-up-entries" { return "experimental-snapshot-catchup-entries" }
        return self.path(of: path) == path && !["config-file", "version", "check-config"].contains(path) ? path : nil
    }

    package static func path(of flag: String) -> String { nested.first { $0.flag == flag }?.path ?? flag }

    package static func isSection(_ path: String) -> Bool { nested.contains { $0.path.hasPrefix(path + ".") } }

    /// The first path of a flag is the usual one.
    private static let nested: [(path: String, flag: String)] = transportSecurity + others.map { ($0.key, $0.value) }

    private static let transportSecurity: [(path: String, flag: String)] = [
        "cert-file", "key-file", "client-cert-file", "client-key-file", "client-cert-auth", "trusted-ca-file", "auto-tls",
    ].flatMap { [("client-transport-security.\($0)", $0), ("peer-transport-security.\($0)", "peer-\($0)")] }

    private static let others: KeyValuePairs = [
        "client-transport-security.allowed-cn": "client-cert-allowed-cn",
        "client-transport-security.allowed-hostname": "client-cert-allowed-hostname",
        "peer-transport-security.allowed-cn": "peer-cert-allowed-cn",
        "peer-transport-security.allowed-hostname": "peer-cert-allowed-hostname",
        "peer-transport-security.skip-client-san-verification": "peer-skip-client-san-verification",

        // Only Covey has these two.
        "client-transport-security.client-crl-file": "client-crl-file",
        "peer-transport-security.crl-file": "peer-crl-file",

        // etcd's parser also fills Go fields by their names. That is the only way to give it a revocation list in a file, and older
        // releases have no other keys for the rest either.
        "clienttlsinfo.crlfile": "client-crl-file",
        "clienttlsinfo.allowedcn": "client-cert-allowed-cn",
        "clienttlsinfo.allowedhostname": "client-cert-allowed-hostname",
        "peertlsinfo.crlfile": "peer-crl-file",
        "peertlsinfo.allowedcn": "peer-cert-allowed-cn",
        "peertlsinfo.allowedhostname": "peer-cert-allowed-hostname",
        "peertlsinfo.skipclientsanverify": "peer-skip-client-san-verification",

        "socket-options.reuse-port": "socket-reuse-port",
        "socket-options.reuse-address": "socket-reuse-address",

        "discovery-config.token": "discovery-token",
        "discovery-config.client.endpoints": "discovery-endpoints",
        "discovery-config.client.dial-timeout": "discovery-dial-timeout",
        "discovery-config.client.request-timeout": "discovery-request-timeout",
        "discovery-config.client.keepalive-time": "discovery-keepalive-time",
        "discovery-config.client.keepalive-timeout": "discovery-keepalive-timeout",
        "discovery-config.client.secure.cert": "discovery-cert",
        "discovery-config.client.secure.key": "discovery-key",
        "discovery-config.client.secure.cacert": "discovery-cacert",
        "discovery-config.client.secure.insecure-transport": "discovery-insecure-transport",
        "discovery-config.client.secure.insecure-skip-tls-verify": "discovery-insecure-skip-tls-verify",
        "discovery-config.client.auth.username": "discovery-user",
        "discovery-config.client.auth.password": "discovery-password",
    ]
}
