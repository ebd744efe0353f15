// Turns the flags of `grpc-proxy start` into one set of settings.

import CLI
import CoveyClient
import Crypto
import GRPC
import Linux
import Primitives
import TLS
import Transport

struct ProxySettings {
    struct ConfigurationError: Error, CustomStringConvertible {
        var description: String

        init(_ description: String) { self.description = description }
    }

    var listenAddress: String
    /// Nil when there is no separate listener for metrics.
    var metricsURL: ListenURL?
    var advertised: String
    var resolverPrefix: String
    var resolverTTL: Int64
    var namespace: String
    var cluster: ClientConfiguration
    /// Nil for cleartext.
    var tls: TLSConfiguration?
    /// True with --auto-tls. Clients cannot verify the resulting self-signed certificate.
    var isSelfSigned: Bool
    var messageBytesMax: Int
    var concurrentStreamsMax: UInt32
    var pingIntervalMin: UInt64
    var keepaliveInterval: UInt64
    var keepaliveTimeout: UInt64
    /// How often the proxy asks for the cluster's members, in nanoseconds; zero for never.
    var syncInterval: UInt64
    /// A warning for each flag that was set but has no effect in Covey's proxy.
    var notices: [String] = []

    init(_ values: OptionValues) throws {
        listenAddress = values.text("listen-addr")
        advertised = values.text("advertise-client-url")
        namespace = values.text("namespace")
        messageBytesMax = Self.sendBytesMax(values)
        concurrentStreamsMax = UInt32(clamping: values.unsigned("max-concurrent-streams"))
        pingIntervalMin = UInt64(max(0, values.duration("grpc-keepalive-min-time")))
        keepaliveInterval = UInt64(max(0, values.duration("grpc-keepalive-interval")))
        keepaliveTimeout = UInt64(max(0, values.duration("grpc-keepalive-timeout")))
        syncInterval = UInt64(max(0, values.duration("endpoints-auto-sync-interval")))
        (resolverPrefix, resolverTTL) = (values.text("resolver-prefix"), values.integer("resolver-ttl"))
        if !resolverPrefix.isEmpty || resolverTTL != 0 {
            guard resolverTTL >= 1 else { throw ConfigurationError("invalid resolver-ttl \(resolverTTL)") }
            guard !resolverPrefix.isEmpty else { throw ConfigurationError("invalid resolver-prefix \"\"") }
            guard !advertised.isEmpty else { throw ConfigurationError("invalid advertise-client-url \"\"") }
        }
        let metrics = values.text("metrics-addr")
        if !metrics.isEmpty {
            guard let url = ListenURL(metrics) else {
                throw ConfigurationError("--metrics-addr \(metrics) is not a URL; write http://HOST:PORT or https://HOST:PORT")
            }
            metricsURL = url
        }
        cluster = try Self.cluster(values)
        tls = try Self.tls(values)
        isSelfSigned = values.text("cert-file").isEmpty && values.bool("auto-tls")
        notices = Self.notices(values)
    }

    // MARK: Connections to members

    private static func cluster(_ values: OptionValues) throws -> ClientConfiguration {
        let found = try SRVEndpoints.find(values)
        let endpoints = found?.map { ($0.isSecure ? "https://" : "http://") + $0.address } ?? values.list("endpoints")
        guard !endpoints.isEmpty else { throw ConfigurationError("no endpoints found; set --endpoints to the members' addresses") }
        let (certificate, key, ca) = (values.text("cert"), values.text("key"), values.text("cacert"))
        guard certificate.isEmpty == key.isEmpty else {
            throw ConfigurationError("--cert and --key must both be given; the proxy presents this certificate to members")
        }
        var configuration = ClientConfiguration(endpoints: endpoints)
        let skipsVerification = values.bool("insecure-skip-tls-verify")
        if !certificate.isEmpty || !ca.isEmpty || skipsVerification || endpoints.contains(where: { $0.hasPrefix("https://") }) {
            configuration.tls = .init(
                trustedCA: ca.isEmpty ? nil : ca, certificate: certificate, key: key,
                insecureSkipVerify: skipsVerification)
        }
        // DNS is not trusted, so the members that it names must prove that they belong to the domain.
        if found != nil, !values.bool("insecure-discovery") { configuration.tls?.serverName = values.text("discovery-srv") }
        if !certificate.isEmpty {
            // With a common name, members would authenticate every client of the proxy as that user.
            let name = try Certificate.load(certificate).first?.commonName ?? ""
            guard name.isEmpty else {
                throw ConfigurationError(
                    "cert has non empty Common Name (\(name)): \(certificate); every client would be authenticated as that user")
            }
        }
        configuration.sendBytesMax = sendBytesMax(values)
        let receiveMax = values.integer("max-recv-bytes")
        configuration.receiveBytesMax = Int(receiveMax > 0 ? Int32(clamping: receiveMax) : .max)
        let keepalive = values.duration("dial-keepalive-time")
        if keepalive > 0 { configuration.keepaliveInterval = .nanoseconds(keepalive) }
        configuration.keepaliveTimeout = .nanoseconds(max(values.duration("dial-keepalive-timeout"), 1_000_000))
        return configuration
    }

    /// Zero stands for the default of etcd's client.
    private static func sendBytesMax(_ values: OptionValues) -> Int {
        values.integer("max-send-bytes") > 0 ? Int(values.integer("max-send-bytes")) : 2 << 20
    }

    // MARK: Connection to itself

    /// The client configuration with which the proxy calls itself for /proxy/health; nil without an advertised address.
    var selfClientConfiguration: ClientConfiguration? {
        guard !advertised.isEmpty else { return nil }
        var configuration = cluster
        let scheme = tls == nil ? "http://" : "https://"
        configuration.endpoints = [advertised.contains("://") ? advertised : scheme + advertised]
        // The listener may require a client certificate. Like etcd's proxy, present the proxy's server certificate, which is from the same
        // CA.
        configuration.tls = tls.map { own in
            .init(
                trustedCA: own.trustedCAFiles.first ?? cluster.tls?.trustedCA, certificate: own.certificateFile, key: own.keyFile,
                insecureSkipVerify: isSelfSigned)
        }
        return configuration
    }

    // MARK: Connections from clients

    private static func tls(_ values: OptionValues) throws -> TLSConfiguration? {
        var (certificate, key) = (values.text("cert-file"), values.text("key-file"))
        guard certificate.isEmpty == key.isEmpty else {
            throw ConfigurationError("--cert-file and --key-file must both be given; the proxy presents this certificate to clients")
        }
        if certificate.isEmpty {
            guard values.bool("auto-tls") else {
                guard let flag = ["trusted-ca-file", "client-crl-file"].first(where: { !values.text($0).isEmpty }) else { return nil }
                throw ConfigurationError("--\(flag) needs --cert-file and --key-file; without them, the proxy would serve anybody")
            }
            let host = HostPort.split(values.text("listen-addr"))?.host ?? ""
            let files = try SelfSignedCertificateFiles.ensure(
                in: values.text("data-dir") + "/fixtures/proxy", hosts: [host], years: UInt(values.unsigned("self-signed-cert-validity")),
                isPeer: false, now: Int64(Clock.wall() / 1_000_000_000))
            (certificate, key) = (files.certificate, files.key)
        }
        let ca = values.text("trusted-ca-file")
        var configuration = TLSConfiguration.server(
            certificate: certificate, key: key, trustedCA: ca.isEmpty ? nil : ca)
        configuration.revocationFile = values.text("client-crl-file")
        configuration.cipherSuites = values.list("listen-cipher-suites")
        configuration.minimumVersion = try TLSVersion.parse(values.text("tls-min-version")) ?? .tls12
        configuration.maximumVersion = try TLSVersion.parse(values.text("tls-max-version"))
        return configuration
    }

    private static func notices(_ values: OptionValues) -> [String] {
        let meaning = [
            "enable-pprof": "Covey has no Go pprof profiles; use perf",
            "experimental-serializable-ordering": "serializable reads may return an older revision when a lagging member serves them",
            "experimental-leasing-prefix": "the proxy has no leasing cache; every read goes to a member",
            "experimental-enable-grpc-logging": "individual calls are not logged",
            "permit-without-stream":
                "keepalive pings are sent only while calls are in flight; a broken idle connection is detected by the next call",
        ]
        return meaning.keys.sorted().filter { values.isSet($0) }.map { "--\($0) has no effect here: \(meaning[$0]!)" }
    }
}
