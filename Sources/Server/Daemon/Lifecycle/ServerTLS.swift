// The server's three TLS contexts: for incoming client connections, for incoming peer connections, and for outgoing peer connections.

import Crypto
import Linux
import Primitives
import TLS

struct ServerTLS {
    /// Nil when clients use cleartext.
    var clients: TLSContext?
    var peers: TLSContext?
    var toPeers: TLSContext?

    struct Failure: Error, CustomStringConvertible {
        var description: String
        /// The failure concerns the certificates for clients, not those for members.
        var concernsClientTLS = false
    }

    init(_ configuration: ServerConfiguration, report: @escaping @Sendable (String) -> Void) throws(Failure) {
        do {
            let urls = configuration.listenClientURLs + configuration.listenClientHTTPURLs + configuration.listenMetricsURLs
            do {
                if urls.contains(where: \.usesTLS), let client = try ServerTLS.files(configuration, configuration.clientTLS, isPeer: false)
                {
                    clients = try TLSContext(client) { report("client certificates: \($0)") }
                }
            } catch { throw Failure(description: "\(error)", concernsClientTLS: true) }
            let peer = try ServerTLS.files(configuration, configuration.peerTLS, isPeer: true)
            if let peer { peers = try TLSContext(peer) { report("peer certificates: \($0)") } }
            // A member without a certificate may still have peers that use TLS.
            let mayUseTLS = peer != nil || !configuration.peerTLS.trustedCAFile.isEmpty || configuration.initialCluster.contains("https://")
            if mayUseTLS { toPeers = try TLSContext(ServerTLS.dialling(configuration, as: peer)) }
        } catch let error as Failure { throw error } catch { throw Failure(description: "\(error)") }
    }

    /// The same allowlist, revocation list, versions and cipher suites apply to incoming and outgoing peer connections.
    private static func dialling(_ configuration: ServerConfiguration, as own: TLSConfiguration?) throws -> TLSConfiguration {
        let tls = configuration.peerTLS
        var result = TLSConfiguration.client(
            trustedCA: tls.trustedCAFile.isEmpty ? nil : tls.trustedCAFile,
            certificate: tls.clientCertFile.isEmpty ? own?.certificateFile ?? "" : tls.clientCertFile,
            key: tls.clientKeyFile.isEmpty ? own?.keyFile ?? "" : tls.clientKeyFile, insecureSkipVerify: tls.isEmpty && tls.selfSigned)
        result.applicationProtocols = []
        // Members found by DNS must prove that they belong to the domain, unless the cluster has its own CA.
        if !configuration.discovery.srvDomain.isEmpty && tls.trustedCAFile.isEmpty { result.serverName = configuration.discovery.srvDomain }
        try restrict(&result, configuration, tls)
        return result
    }

    private static func restrict(_ result: inout TLSConfiguration, _ configuration: ServerConfiguration, _ tls: ServerConfiguration.TLS)
        throws
    {
        result.revocationFile = tls.crlFile
        result.allowedCommonNames = tls.allowedCommonNames
        result.allowedHosts = tls.allowedHostnames
        result.cipherSuites = configuration.cipherSuites
        result.minimumVersion = try TLSVersion.parse(configuration.tlsMinVersion) ?? .tls12
        result.maximumVersion = try TLSVersion.parse(configuration.tlsMaxVersion)
    }

    private static func files(
        _ configuration: ServerConfiguration, _ tls: ServerConfiguration.TLS, isPeer: Bool
    ) throws -> TLSConfiguration? {
        var certificate = tls.certFile, key = tls.keyFile
        // As in etcd, setting a trusted CA file implies that client certificates are required.
        var verifies = tls.requiresClientCertificate || !tls.trustedCAFile.isEmpty
        if tls.isEmpty {
            guard tls.selfSigned else { return nil }
            let urls = isPeer ? configuration.listenPeerURLs : configuration.listenClientURLs
            let files = try SelfSignedCertificateFiles.ensure(
                in: configuration.dataDirectory + "/fixtures/" + (isPeer ? "peer" : "client"), hosts: urls.map(\.host),
                years: UInt(configuration.selfSignedValidityYears), isPeer: isPeer, now: Int64(Clock.wall() / 1_000_000_000))
            (certificate, key) = (files.certificate, files.key)
            if isPeer { verifies = false }
        }
        var result = TLSConfiguration.server(
            certificate: certificate, key: key, trustedCA: tls.trustedCAFile.isEmpty ? nil : tls.trustedCAFile,
            requireClientCertificate: verifies)
        try restrict(&result, configuration, tls)
        if isPeer { result.applicationProtocols = ["http/1.1"] }
        return result
    }
}
