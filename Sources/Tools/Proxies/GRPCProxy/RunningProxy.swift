// A running gRPC proxy. It creates, starts and stops the listeners, servers and connection pools.

import CLI
import CoveyClient
import GRPC
import Glibc
import Linux
import Primitives
import Systemd
import TLS
import Telemetry
import Transport

final class RunningProxy {
    private let settings: ProxySettings
    private let loop: EventLoop
    private let logger: Logger
    private let tls: TLSContext?
    private let proxy: GRPCProxy
    private let httpEndpoints: ProxyHTTPEndpoints
    private let members: ProxyMemberList
    private let endpointSync: EndpointSync
    /// Serves only health and metrics.
    private let metricsServer: HTTPServer
    private var pools: [ConnectionPool]
    private var listeners: [Listener] = []
    private let http: HTTP1Client

    init(_ settings: ProxySettings, _ loop: EventLoop, _ logger: Logger) throws {
        self.settings = settings
        self.loop = loop
        self.logger = logger
        tls = try settings.tls.map { configuration throws(TLSError) in
            try TLSContext(configuration) { logger.info("proxy certificates: \($0)") }
        }
        let router = GRPCRouter()
        let server = HTTPServer(loop: loop, router: router, limits: Self.limits(settings))
        let toMembers = try settings.cluster.tlsContext(["h2"])
        let pool = ConnectionPool(loop: loop, settings.cluster, tls: toMembers)
        proxy = GRPCProxy(server, pool, namespace: ProxyNamespace(settings.namespace))
        pools = [pool]
        var own: GRPCProxy?
        if let configuration = settings.selfClientConfiguration {
            let toItself = ConnectionPool(loop: loop, configuration, tls: try configuration.tlsContext(["h2"]))
            own = GRPCProxy(server, toItself, namespace: nil)
            pools.append(toItself)
        }
        let prefix = settings.resolverPrefix.isEmpty ? "" : settings.namespace + settings.resolverPrefix
        members = ProxyMemberList(
            proxy, advertised: settings.advertised, name: Self.hostName, prefix: prefix, ttl: settings.resolverTTL,
            logger)
        http = HTTP1Client(loop: loop, tls: try settings.cluster.tlsContext(["http/1.1"]), resolver: DNSResolver(loop))
        proxy.register(router, members: settings.advertised.isEmpty ? nil : { [members] in members.respond($0) })
        httpEndpoints = ProxyHTTPEndpoints(proxy, own: own, http, settings.cluster.urls(settings.cluster.endpoints), ProxyMetrics(server))
        endpointSync = EndpointSync(proxy, every: settings.syncInterval, from: settings.cluster.endpoints, logger) {
            [httpEndpoints] endpoints in
            httpEndpoints.urls = settings.cluster.urls(endpoints)
        }
        let metricsRouter = GRPCRouter()
        metricsServer = HTTPServer(loop: loop, router: metricsRouter, limits: HTTPServer.Limits())
        router.http = { [httpEndpoints, unowned server] request, call, _ in httpEndpoints.serve(request, call, on: server) }
        metricsRouter.http = { [httpEndpoints, unowned metricsServer] request, call, _ in
            httpEndpoints.serve(request, call, on: metricsServer)
        }
    }

    func start() throws {
        FileDescriptorLimit.raise()
        guard let (host, port) = HostPort.split(settings.listenAddress) else {
            throw ProxySettings.ConfigurationError("failed to validate listen address: \(settings.listenAddress)")
        }
        guard let address = try SocketAddress.listening(host: host, port: port).first else {
            throw ProxySettings.ConfigurationError("--listen-addr: \(host) has no address")
        }
        if let reason = SelfForwardingCheck.loopError(settings.cluster.endpoints, listeningAt: address) {
            throw ProxySettings.ConfigurationError(reason)
        }
        try listen(address, isSecure: tls != nil) { [proxy] descriptor, tls in proxy.server.add(descriptor, tls: tls) }
        logger.info("listening for gRPC proxy client requests", ["address": .text(settings.listenAddress)])
        if let url = settings.metricsURL {
            if url.isSecure && tls == nil {
                throw ProxySettings.ConfigurationError("an https --metrics-addr needs --cert-file and --key-file, or --auto-tls")
            }
            logger.info("gRPC proxy listening for metrics", ["address": .text("\(url.host):\(url.port)")])
            for address in try url.addresses() {
                try listen(address, isSecure: url.isSecure) { [metricsServer] descriptor, tls in
                    metricsServer.add(descriptor, tls: tls, httpOnly: true)
                }
            }
            logger.info("gRPC proxy server metrics URL serving")
        }
        members.register()
        endpointSync.start()
        do { try SystemdNotifier().ready(status: "gRPC proxy to \(settings.cluster.endpoints.joined(separator: ", "))") } catch {
            logger.error("failed to notify systemd for readiness", ["error": .error(error)])
        }
        logger.info("started gRPC proxy", ["address": .text(settings.listenAddress)])
    }

    private func listen(
        _ address: SocketAddress, isSecure: Bool, _ accepted: @escaping (Int32, TLSSession?) -> Void
    ) throws(SystemError) {
        listeners.append(
            try Listener(
                address, loop: loop,
                freeDescriptor: { [proxy, metricsServer] in HTTPServer.evictConnections(in: [proxy.server, metricsServer], for: $0) },
                report: { [logger] in logger.warn("\($0)") }
            ) { [tls] descriptor in
                accepted(descriptor, isSecure ? tls?.makeServerSession() : nil)
            })
    }

    func reload() {
        logger.reopen()
        tls?.reload()
    }

    /// Stops accepting connections, and gives open calls up to two seconds to finish.
    func stop(_ done: @escaping () -> Void) {
        guard !listeners.isEmpty else { return done() }
        for listener in listeners { listener.stop() }
        listeners = []
        proxy.server.drain(timeout: 2_000_000_000) { [self] in
            metricsServer.closeAll()
            for pool in pools { pool.close() }
            http.stop()
            done()
        }
    }

    // MARK: Parts

    private static func limits(_ settings: ProxySettings) -> HTTPServer.Limits {
        var limits = HTTPServer.Limits()
        limits.messageBytesMax = settings.messageBytesMax
        limits.maxConcurrentStreams = settings.concurrentStreamsMax == 0 ? .max : settings.concurrentStreamsMax
        limits.pingIntervalMin = settings.pingIntervalMin
        if settings.keepaliveInterval > 0 { limits.keepaliveInterval = settings.keepaliveInterval }
        if settings.keepaliveTimeout > 0 { limits.keepaliveTimeout = settings.keepaliveTimeout }
        return limits
    }

    private static var hostName: String {
        var name = [CChar](repeating: 0, count: 256)
        unsafe gethostname(&name, name.count - 1)
        return String(decoding: name.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }
}

extension ClientConfiguration {
    fileprivate func urls(_ endpoints: [String]) -> [String] {
        endpoints.map { $0.contains("://") ? $0 : (tls == nil ? "http://" : "https://") + $0 }
    }

    /// Creates the TLS context for these ALPN protocols; nil if TLS is not configured.
    fileprivate func tlsContext(_ protocols: [String]) throws(TLSError) -> TLSContext? {
        guard let files = tls else { return nil }
        var wanted = TLSConfiguration.client(
            trustedCA: files.trustedCA, certificate: files.certificate, key: files.key,
            insecureSkipVerify: files.insecureSkipVerify)
        wanted.applicationProtocols = protocols
        return try TLSContext(wanted)
    }
}
