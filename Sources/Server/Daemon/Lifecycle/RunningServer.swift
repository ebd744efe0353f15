// A server between start and stop. The loop's thread owns it.
//
// Order of start: bind the listeners (so that a taken port is reported at once), open the data directory and replay the log,
// connect to peers, publish the member's name. Clients are served only when that has been applied. Order of stop: hand over the
// leadership, close the listeners, finish the calls, write log and store.

import API
import CLI
import Compatibility
import Crypto
import Formats
import GRPC
import Glibc
import HTTP1
import HTTPAPI
import LMDB
import Linux
import Primitives
import Raft
import RaftTransport
import Replica
import StateMachine
import TLS
import Telemetry
import Transport
import WAL

final class RunningServer {
    let configuration: ServerConfiguration
    let loop: EventLoop
    let logger: Logger
    private let arguments: [String]
    private let importer: EtcdDataImporter
    private var signals: SignalHandler?
    private var tls: ServerTLS?
    private var directory: LockedDataDirectory?
    private var signer: (any TokenSigner)?
    private var bootstrapTransport: PeerTransport?
    private let notReadyHandler = NotReadyPeerHandler()
    private var joinValidator: JoinValidator?
    private(set) lazy var storeIntegrity = StoreIntegrityMonitor(loop, logger)
    private var joinedMembers: [MemberRecord] = []
    private var joinedVersion: ClusterVersion?
    private var discovery: Task<Void, Never>?
    private var member: Replica?
    private var accessLog: AccessLog?
    private var tracer: Tracer?
    private var transport: PeerTransport?
    private var api: ClientAPI?
    private var peerEndpoints: PeerEndpoints?
    private var http: HTTPService?
    private let operators = OperatorEndpoints()
    private var server: HTTPServer?
    private var metricsServer: HTTPServer?
    private var metricsCollector: MetricsCollector?
    private var systemdReporter: SystemdReporter?
    private var clientListeners: [Listener] = []
    private var otherListeners: [Listener] = []
    private var backgroundTasks: [AnyObject] = []
    private var isStopping = false
    private var isServing = false
    private lazy var dialAddress = PeerSourceAddress.choose(configuration)
    private(set) var exitCode: Int32 = 0
    private(set) var endedBySignal: Int32?

    init(
        _ configuration: ServerConfiguration, _ loop: EventLoop, _ logger: Logger, arguments: [String], takeOver: @escaping EtcdDataImporter
    ) {
        self.configuration = configuration
        self.loop = loop
        self.logger = logger
        self.arguments = arguments
        self.importer = takeOver
    }

    private func log(_ message: String, _ fields: [(String, String)], level: LogLevel = .info) {
        logger.log(level, message, list: fields.map { ($0.0, .text($0.1)) })
    }

    private func journal(_ level: LogLevel, _ message: JournalMessage, _ fields: [(String, String)]) {
        logger.log(level, message, list: fields.map { ($0.0, .text($0.1)) })
    }

    /// Refuses to start because of a problem that a restart cannot solve.
    private func refuse(forGood reason: String, _ what: String) -> Bool {
        logger.error("\(what)", ["error": .text(reason)])
        return refuse(forGood: reason)
    }

    private func refuse(forGood reason: String, _ what: JournalMessage) -> Bool {
        journal(.error, what, [("error", reason)])
        return refuse(forGood: reason)
    }

    private func refuse(forGood reason: String) -> Bool {
        _ = refuse(reason)
        exitCode = ExitCode.configuration
        return false
    }

    private func refuse(_ reason: String) -> Bool {
        let reason = FullDiskHint.explain(GoErrorText.asGo(reason), configuration)
        // Always uses etcd's messages, because scripts wait for them. The error field has the cause.
        logger.warn("failed to start etcd", ["error": .text(reason)])
        logger.log(.fatal, .startFailed, list: [("error", .text(reason))])
        SystemdReporter.failed(reason)
        exitCode = 1
        return false
    }

    private func fail(_ reason: String, exitCode code: Int32 = 1) {
        let reason = FullDiskHint.explain(reason, configuration)
        logger.log(.error, .fatalFailure, list: [("error", .text(reason))])
        SystemdReporter.failed(reason)
        exitCode = code
        shutDown()
    }

    // MARK: Start

    func start() -> Bool {
        // Raise the file descriptor limit before creating listeners, because it determines how many connections they accept.
        FileDescriptorLimit.raise()
        do throws(SystemError) {
            // This comes before any thread is created, because threads inherit the blocked signals.
            signals = try SignalHandler(loop, reload: { [weak self] in self?.reload() }, stop: { [weak self] in self?.received($0) })
        } catch { return refuse("\(error)") }
        configuration.logStartup(to: logger)
        do {
            let logger = logger
            tls = try ServerTLS(configuration) { text in logger.info("\(text)") }
            if AuthTokenOptions(configuration.authToken)?.type == "" { signer = NoTokens() }
            if let options = AuthTokenOptions(configuration.authToken), options.type == "jwt" {
                do throws(JWTTokens.Failure) { signer = try JWTTokens(options.options) } catch {
                    logger.error("problem loading JWT options", ["error": .text(GoErrorText.asGo("\(error)"))])
                    return refuse("auth: invalid auth options")
                }
            }
            if let refusal = EtcdDataImport(configuration, configuration.dataOwner, logger).run(by: importer) {
                return refusal.isPermanent
                    ? refuse(forGood: refusal.reason, "cannot import the etcd data directory") : refuse(refusal.reason)
            }
            var logOptions = LogOptions()
            logOptions.bypassesCache = configuration.walDirectIO
            directory = try LockedDataDirectory(
                configuration.dataDirectory, wal: configuration.walDirectory.isEmpty ? nil : configuration.walDirectory,
                logOptions: logOptions, quotaBytes: configuration.quotaBytes.map { Int($0) },
                ackWatermarkFile: configuration.ackWatermarkFile, warn: { logger.warn("\($0)") })
        } catch let error as ServerTLS.Failure where error.concernsClientTLS {
            logger.log(.fatal, "listener failed", list: [("error", .text(GoErrorText.asGo(error.description)))])
            SystemdReporter.failed(error.description)
            exitCode = 1
            return false
        } catch let error as DataDirectoryError {
            if case .disk(let error) = error, error.call == "mkdir" {
                return refuse("cannot access data directory: \(error)")
            }
            if case .newerFormat = error {
                return refuse(forGood: "\(error)", "the data directory was written by a newer release")
            }
            if case .writtenByEtcd = error { return refuse(forGood: "\(error)", "the data directory was written by etcd") }
            return refuse("\(error)")
        } catch { return refuse("\(error)") }
        guard let directory else { return false }
        if let warning = directory.directory.permissionWarning { logger.warn("\(warning)") }
        if !configuration.accessLog.output.isEmpty {
            // If an access log is configured, the server must not serve without it.
            do throws(SystemError) { accessLog = try AccessLog(configuration.accessLog, loop) } catch {
                return refuse("cannot open the access log: \(error)")
            }
        }
        do throws(SystemError) { try bindClients(includingMetrics: true) } catch { return refuse(error.etcdDescription) }
        guard directory.isNew else {
            logger.info(
                "server has been already initialized",
                ["data-dir": .text(configuration.dataDirectory), "dir-type": "member"])
            if configuration.discovery.isUsed {
                logger.warn(
                    "discovery token ignored since a cluster has already been initialized; valid logs are found",
                    ["wal-dir": .text(configuration.walDirectory)])
            }
            return open()
        }
        if !configuration.discovery.isUsed { return firstBoot(directory, configuration) }
        return discover(directory)
    }

    /// The data directory is empty. The initial cluster flags apply only in this case, and are ignored at later starts.
    private func firstBoot(_ directory: LockedDataDirectory, _ configuration: ServerConfiguration) -> Bool {
        var configuration = configuration
        if !configuration.discovery.srvDomain.isEmpty {
            do throws(SRVDiscovery.Failure) {
                configuration.initialCluster = try SRVDiscovery(configuration).cluster(discovered)
            } catch { return refuse("error setting up initial cluster: \(error)") }
            logger.info("got bootstrap from DNS for etcd-server", ["initial-cluster": .text(configuration.initialCluster)])
        }
        let cluster: CLI.InitialCluster
        do throws(ConfigurationError) {
            cluster = try configuration.bootstrapCluster { url in
                // Strip the port from each resolved address.
                (try? SocketAddress.resolve(host: url.host, port: url.port)).map { addresses in
                    addresses.map { String($0.description.dropLast("\(url.port)".count + 1)) }.sorted()
                }
            }
        } catch { return refuse(error.description) }
        let probe = PeerTransport(
            loop: loop, identity: WALMemberIdentity(member: .none, cluster: ClusterID(0)), settings: transportSettings(),
            tlsClient: tls?.toPeers, owner: notReadyHandler)
        self.bootstrapTransport = probe
        let joining = JoinValidator(loop, probe, configuration, cluster) { [weak self] in self?.log($0, $1, level: .warn) }
        self.joinValidator = joining
        if configuration.initialClusterState == .new {
            let founders = cluster.members.map { member in
                let urls = member.urls.map(\.description)
                return MemberRecord(
                    id: .atBootstrap(peerURLs: urls, token: configuration.initialClusterToken), peerURLs: urls, name: member.name)
            }
            guard let own = founders.first(where: { $0.name == configuration.name }) else { return refuse("no local name") }
            let identity = WALMemberIdentity(member: own.id, cluster: ClusterID(bootstrapMembers: founders.map(\.id)))
            let level = configuration.compatibilityVersion ?? .standard
            joining.checkNew(own: own.id) { [weak self] failure in
                self?.created(failure?.description) { try directory.create(identity, founders: founders, level: level) }
            }
        } else {
            joining.join { [weak self, unowned joining] result in
                switch result {
                case .failure(let failure): self?.created(failure.description) {}
                case .success(let identity):
                    let format = joining.dataFormat
                    self?.created(nil) {
                        try directory.adopt(format)
                        try directory.create(identity)
                    }
                }
            }
        }
        return true
    }

    /// Finds the initial members through v3 discovery, which waits until all of them have registered.
    private func discover(_ directory: LockedDataDirectory) -> Bool {
        var configuration = configuration
        // The ids of the cluster and its members are derived from the token.
        configuration.initialClusterToken = configuration.discovery.token
        let own = MemberID.atBootstrap(
            peerURLs: configuration.advertisePeerURLs.map(\.description), token: configuration.initialClusterToken)
        let (logger, mailbox, found) = (logger, loop.mailbox, configuration)
        let meeting: ClusterDiscovery
        do throws(ClusterDiscovery.Failure) {
            meeting = try ClusterDiscovery(
                found.discovery, member: own, name: found.name, urls: found.advertisePeerURLs
            ) { message, fields, isProblem in
                logger.log(isProblem ? .warn : .info, message, list: fields.map { ($0.0, .text($0.1)) })
            }
        } catch { return refuse("failed to join discovery cluster (\(error))") }
        let done = EventLoopBound<(Result<String, ClusterDiscovery.Failure>) -> Void> { [weak self] result in
            guard let self, !isStopping else { return }
            discovery = nil
            var begun = false
            switch result {
            case .failure(let failure): begun = refuse("failed to join discovery cluster (\(failure))")
            case .success(let members):
                var configuration = found
                configuration.initialCluster = members
                begun = firstBoot(directory, configuration)
            }
            if !begun { shutDown() }
        }
        discovery = Task {
            let result: Result<String, ClusterDiscovery.Failure>
            do throws(ClusterDiscovery.Failure) { result = .success(try await meeting.join()) } catch { result = .failure(error) }
            mailbox.post { done.value(result) }
        }
        return true
    }

    private func discovered(_ finding: SRVDiscovery.QueryResult) {
        log(
            "get cluster for \(finding.service) SRV",
            [
                ("service-scheme", finding.scheme), ("service-name", finding.service), ("server-name", configuration.name),
                ("discovery-srv", configuration.discovery.srvDomain), ("found-cluster", finding.entries.joined(separator: ",")),
                ("error", finding.error ?? ""),
            ], level: finding.error == nil ? .info : .warn)
    }

    private func created(_ failure: String?, _ create: @escaping () throws -> Void) {
        // Deferred to the next loop iteration, because this may be called from the bootstrap transport, which is stopped below.
        loop.schedule(after: 0) { [weak self] in
            guard let self, !isStopping else { return }
            bootstrapTransport?.stop()
            bootstrapTransport = nil
            joinedMembers = joinValidator?.members ?? []
            joinedVersion = joinValidator?.version
            joinValidator = nil
            var created = failure.map { refuse($0) } ?? true
            if created {
                do { try create() } catch { created = refuse("\(error)") }
            }
            if !created || !open() { shutDown() }
        }
    }

    private func open() -> Bool {
        guard let directory else { return false }
        let (hasher, settings) = (Bcrypt(cost: configuration.bcryptCost), configuration.memberSettings(joinedAt: joinedVersion))
        let member: Replica
        do {
            if try repairStore(directory, settings) { return true }
            if signer == nil { logger.warn("simple token is not cryptographically signed") }
            try storeIntegrity.watch(directory)
            try directory.prepare()
            let storage = try RecoveredStorage(
                directory, loop: loop, hasher: hasher, signer: signer, owner: configuration.dataOwner,
                forcesNewCluster: configuration.forceNewCluster
            ) {
                configuration.configure(&$0, settings)
            }
            member = Replica(storage, settings: settings, loop: loop)
        } catch BootError.wrongMember(let reason) {
            return refuse(forGood: reason, .foreignData)
        } catch BootError.dataLoss(let reason) { return refuse(forGood: reason, .fenced) } catch {
            storeIntegrity.restartIfUnexamined(after: error)
            return refuse("\(error)")
        }
        if member.raft.isOnlyVoter, let term = member.raft.fencedAfter {
            let loss =
                "\(settings.dataDirectory) is older than what this member has acknowledged in term \(term); it ends at entry "
                + "\(member.raft.lastIndex). It is the only voter, so no other member has the missing data. Restore the newest data or, to "
                + "accept the loss of the later writes: rm -f \(configuration.ackWatermarkFile) \(directory.directory.fencingFile)"
            return refuse(forGood: loss, .fenced)
        }
        self.member = member
        systemdReporter = SystemdReporter(member, [tls?.clients, tls?.peers].compactMap { $0 })
        let wal = member.wal.log.disk
        logger.info("opened the write-ahead log", ["path": .text(wal.directory), "direct-io": .bool(wal.bypassesCache)])
        member.observe { [weak self] in self?.handle($0) }
        serve(member, hasher)
        let transport = PeerTransport(
            loop: loop, identity: member.identity, settings: transportSettings(), tlsServer: tls?.peers,
            tlsClient: tls?.toPeers, owner: member.peers)
        self.transport = transport
        transport.journal = { [weak self] in self?.journal($0, $1, $2) }
        transport.otherServers = { [weak self] in [self?.server, self?.metricsServer].compactMap { $0 } }
        for other in joinedMembers { transport.addRemote(other.id, listedAt: other.peerURLs) }
        // Log problems with peers. The transport reports each one at most every 30 seconds.
        transport.report = { [weak self] in self?.log($1, $2, level: $0) }
        do throws(SystemError) {
            for url in configuration.listenPeerURLs {
                try transport.listen("\(url)")
                logger.info("serving peer traffic", ["address": .text(url.address)])
            }
        } catch { return refuse(error.etcdDescription) }
        logger.info(
            "starting local member",
            ["local-member-id": .id(member.identity.member), "cluster-id": .id(member.identity.cluster)])
        member.start(transport)
        let publication = MemberAttributesPublisher(
            member, name: configuration.name, clientURLs: configuration.advertiseClientURLs.map(\.description)
        ) { [weak self] in self?.published() }
        backgroundTasks.append(publication)
        publication.start()
        return true
    }

    private func handle(_ event: ReplicaEvent) {
        switch event {
        case .log(let level, let message, let fields): log(message, fields, level: level)
        case .journal(let level, let message, let fields): journal(level, message, fields)
        case .effect(.compactionScheduled, _):
            log("finished scheduled compaction", [("compact-revision", "\(member?.state.kv.compactedRevision ?? 0)")])
        case .halted(let reason, let needsOperator):
            fail("the member stops: \(reason)", exitCode: needsOperator ? ExitCode.configuration : 1)
        case .removed(let reason):
            logger.warn("server error", ["error": .text(reason)])
            journal(.warn, .memberRemoved, [("data-dir", configuration.dataDirectory)])
            shutDown()
        default: break
        }
    }

    /// True when the store must be repaired first. The member is opened afterwards.
    private func repairStore(_ directory: LockedDataDirectory, _ settings: ReplicaSettings) throws -> Bool {
        let repair = try storeIntegrity.examine(directory, settings) { [weak self] refusal in
            guard let self, !isStopping else { return }
            bootstrapTransport.take()?.stop()
            if let refusal { _ = refuse(forGood: refusal, "the store is damaged") }
            if refusal != nil || !openRepaired() { shutDown() }
        }
        guard let repair else { return false }
        let transport = PeerTransport(
            loop: loop, identity: repair.identity, settings: transportSettings(), tlsServer: tls?.peers, tlsClient: tls?.toPeers,
            owner: repair)
        bootstrapTransport = transport
        repair.start(transport)
        // Close the client listeners, because the repair may take indefinitely. Clients then fail over instead of hanging in the backlog.
        for listener in clientListeners { listener.stop() }
        clientListeners = []
        do throws(SystemError) { for url in configuration.listenPeerURLs { try bootstrapTransport?.listen("\(url)") } } catch {
            throw BootError.refused(error.etcdDescription)
        }
        return true
    }

    private func openRepaired() -> Bool {
        do throws(SystemError) { try bindClients(includingMetrics: false) } catch { return refuse(error.etcdDescription) }
        return open()
    }

    private func transportSettings() -> PeerTransport.Settings {
        var settings = PeerTransport.Settings()
        settings.serverVersion = member?.serverVersion ?? "\((configuration.compatibilityVersion ?? .standard).release)"
        settings.peerURLs = configuration.advertisePeerURLs.map(\.description)
        settings.snapshotDirectory = directory?.directory.snap.path ?? ""
        settings.storePath = directory?.directory.store
        if let directory { settings.storeFormat = { directory.format } }
        settings.electionTimeout = configuration.electionMilliseconds * 1_000_000
        settings.metrics = metricsCollector?.metrics.network
        settings.skipsAddressCheck = configuration.peerTLS.skipsClientSANVerification
        settings.compressesEntries = configuration.compressesPeerEntries
        settings.ownAddress = dialAddress
        return settings
    }

    // MARK: Clients

    private func serve(_ member: Replica, _ hasher: any PasswordHasher) {
        tracer = configuration.traces.map { Tracer($0, loop) { [weak self] in self?.log($0, $1) } }
        let server = HTTPServer(forClients: configuration, loop) { [logger] in logger.warn("\($0)") }
        self.server = server
        HTTP2HeaderDebugLog.begin(on: server)
        server.observeRejection = { [weak self] address, name, reason in
            self?.log(
                "rejected connection on client endpoint", [("remote-addr", address), ("server-name", name), ("error", reason)], level: .warn
            )
            if let problem = TLSFailure.chainProblem(in: reason) {
                self?.metricsCollector?.metrics.covey.unverifiedClientsTotal(problem).increment()
            }
        }
        let api = ClientAPI(
            member: member, server: server, hasher: hasher, accessLog: accessLog, tracer: tracer, limits: configuration.clientLimits)
        self.api = api
        let peers = PeerEndpoints(member: member, cluster: api.cluster, maintenance: api.maintenance, leases: api.leases)
        peerEndpoints = peers
        member.peers.endpoints = { [unowned peers] page, response in peers.serve(page, response) }
        var settings = HTTPService.Settings()
        settings.origins = configuration.corsOrigins
        settings.hosts = configuration.hostWhitelist
        settings.gateway = configuration.enableGateway
        settings.arguments = arguments
        let http = HTTPService(api, settings)
        self.http = http
        http.isStarting = !isServing
        http.operators = operators
        server.certificateObserver = operators
        operators.isAuthEnabled = { [unowned member] in member.state.auth.isEnabled }
        operators.load = { [unowned server] in server.clientLoads() }
        operators.format = { [weak self] wanted in
            do throws(DataDirectoryError) {
                guard let directory = self?.directory, let store = self?.member?.store else {
                    return .failure(.init(description: "the member has no data yet"))
                }
                if let wanted { try directory.raiseFormat(to: wanted, of: store.lmdb) }
                return .success(DataFormatVersions(current: directory.format.rawValue, newest: DataDirectory.newestFormat))
            } catch { return .failure(.init(description: "\(error)")) }
        }
        // Not during the request, whose own connection is among them.
        operators.dismissClients = { [loop, weak server] in loop.schedule(after: 0) { server?.dismissClients() } }
        api.cluster.withoutClients = { [unowned self] in withoutClients($0) }
        operators.certificatesNameUsers = configuration.clientTLS.requiresClientCertificate
        http.gateway.refusesNamedCertificates = configuration.clientTLS.requiresClientCertificate
        http.gateway.observeNamedCertificate = { [operators] in operators.usedGateway($0) }
        let feed = MetricsCollector(configuration, api, streams: Set(api.methods.streams.keys), logger)
        self.metricsCollector = feed
        http.metrics = { [unowned feed] in feed.render(showsKeys: $0, $1) }
        http.onCheckResult = { [unowned feed] in feed.checked($0, $1, $2) }
        feed.lostAccesses = { [accessLog] in accessLog?.lostCount ?? 0 }
        feed.omittedRefusals = { [accessLog] in accessLog?.omittedRefusals ?? 0 }
        feed.clientCertificates = { [operators] in operators.counts }
        feed.healthChecks = { [unowned http] in (http.healthSuccesses, http.healthFailures) }
        let version = ClusterVersionMonitor(member, downgradeInterval: UInt64(max(0, configuration.downgradeCheckInterval)))
        backgroundTasks.append(version)
        member.observe { [unowned version] in if case .leadershipEstablished = $0 { version.poll() } }
        if let retention = try? configuration.retention(), retention > 0 {
            let rule: AutoCompactor.RetentionRule =
                configuration.autoCompaction.mode == .periodic ? .periodic(UInt64(retention)) : .revisions(retention)
            backgroundTasks.append(AutoCompactor(member, rule))
        }
    }

    private func bindClients(includingMetrics: Bool) throws(SystemError) {
        let admission = BootstrapClientAllowlist(configuration.clientAdmissionFile)
        for url in configuration.listenClientURLs {
            // If an address is listed with both http and https, bind it once. The first bytes of each connection select the protocol.
            let twin = configuration.listenClientURLs.first { $0 != url && $0.address == url.address }
            if let twin, twin.usesTLS { continue }
            try listen(url, into: \.clientListeners) { [weak self] descriptor in
                guard let self else { return ProcessControl.close(descriptor) }
                add(
                    descriptor, url, admission, acceptsCleartext: twin != nil,
                    grpcOnly: !configuration.listenClientHTTPURLs.isEmpty)
            }
        }
        for url in configuration.listenClientHTTPURLs {
            try listen(url, into: \.clientListeners) { [weak self] descriptor in
                guard let self else { return ProcessControl.close(descriptor) }
                add(descriptor, url, admission, httpOnly: true)
            }
        }
        for url in configuration.listenMetricsURLs where includingMetrics {
            try listen(url, into: \.otherListeners) { [weak self] descriptor in
                guard let self else { return ProcessControl.close(descriptor) }
                metrics().add(descriptor, tls: session(url), httpOnly: true)
            }
        }
    }

    private func add(
        _ descriptor: Int32, _ url: MemberURL, _ admission: BootstrapClientAllowlist, acceptsCleartext: Bool = false,
        grpcOnly: Bool = false, httpOnly: Bool = false
    ) {
        guard let server, !ListenBacklog.isAbandoned(descriptor) else { return ProcessControl.close(descriptor) }
        let session = session(url)
        var judge: HTTPServer.Admission?
        if !admission.isOpen {
            let remote = Socket.peer(descriptor)?.host ?? ""
            // A client without a certificate can only be admitted by its address, not by its name.
            guard session != nil, !acceptsCleartext else {
                guard admission.admits(nil, from: remote) else { return ProcessControl.close(descriptor) }
                return server.add(descriptor, tls: session, acceptsCleartext: acceptsCleartext, grpcOnly: grpcOnly, httpOnly: httpOnly)
            }
            judge = { [weak self] peer, decide in
                let isAdmitted = admission.admits(peer.commonName, from: remote)
                if !isAdmitted {
                    self?.log(
                        "rejected connection on client endpoint", [("remote-addr", remote), ("error", BootstrapClientAllowlist.refusal)],
                        level: .warn)
                }
                decide(isAdmitted)
            }
        }
        server.add(
            descriptor, tls: session, acceptsCleartext: acceptsCleartext, grpcOnly: grpcOnly, httpOnly: httpOnly, admission: judge)
    }

    private func session(_ url: MemberURL) -> TLSSession? { url.usesTLS ? tls?.clients?.makeServerSession() : nil }

    /// All servers of this process. They share the file descriptor limit, so a connection of any of them may be evicted.
    private var servers: [HTTPServer] { [server, metricsServer, transport?.server].compactMap { $0 } }

    private func metrics() -> HTTPServer {
        if let metricsServer { return metricsServer }
        let router = GRPCRouter()
        let server = HTTPServer(loop: loop, router: router, limits: HTTPServer.Limits())
        router.http = { [weak self, unowned server] request, call, peer in
            guard let http = self?.http else {
                return server.respond(call, status: 503, headers: [], body: Bytes("not ready\n".utf8))
            }
            http.serveObservability(request, call, from: peer, on: server)
        }
        metricsServer = server
        return server
    }

    private func listen(
        _ url: MemberURL, into list: ReferenceWritableKeyPath<RunningServer, [Listener]>,
        accepted: @escaping (Int32) -> Void
    ) throws(SystemError) {
        guard let target = ListenURL("\(url)") else { throw SystemError("parse URL", "\(url)", code: EINVAL) }
        var options = Socket.ListenOptions()
        options.reusePort = configuration.reusePort
        for address in try target.addresses() {
            self[keyPath: list].append(
                try Listener(
                    address, loop: loop, options: options, paused: list == \.clientListeners,
                    freeDescriptor: { [weak self] in HTTPServer.evictConnections(in: self?.servers ?? [], for: $0) },
                    report: { [weak self] in self?.log($0, [], level: .warn) }, accepted: accepted))
        }
    }

    /// Called when this member's name and client URLs have been published through Raft. Starts the corruption checks, then serves clients.
    private func published() {
        guard !isServing, !isStopping, let api else { return }
        let check = CorruptionCheck(api.member, api.maintenance)
        if configuration.corruptCheckInterval > 0 { check.compareStores(every: UInt64(configuration.corruptCheckInterval)) }
        if configuration.gates["CompactHashCheck"] {
            check.compareCompactions(every: UInt64(configuration.compactHashCheckInterval))
        }
        backgroundTasks.append(check)
        let barrier = StartupBarrier(api.member, electionTimeout: UInt64(configuration.electionMilliseconds) * 1_000_000)
        let serve = { [weak self] in barrier.wait { self?.serveClients() } }
        guard configuration.gates["InitialCorruptCheck"] else { return serve() }
        check.initial { [weak self] failure in
            if let failure { self?.fail(failure) } else { serve() }
        }
    }

    private func serveClients() {
        guard !isServing, !isStopping, let member else { return }
        isServing = true
        http?.isStarting = false
        member.defragmentAtStart(configuration, logger)
        log(
            "published local member to cluster through raft",
            [
                ("local-member-id", "\(member.identity.member)"), ("cluster-id", "\(member.identity.cluster)"),
                ("publish-timeout", "\(member.settings.requestTimeout / 1_000_000_000)s"),
            ])
        logger.log(.info, .ready)
        if let version = member.state.membership.version {
            log("enabled capabilities for version", [("cluster-version", "\(version.major).\(version.minor)")])
        }
        log("grpc service status changed", [("service", ""), ("status", "SERVING")])
        for listener in clientListeners { listener.resume() }
        for url in configuration.listenClientURLs + configuration.listenClientHTTPURLs {
            if url.usesTLS {
                logger.info("serving client traffic securely", ["address": .text(url.address)])
            } else {
                logger.info("serving client traffic insecurely; this is strongly discouraged!", ["address": .text(url.address)])
            }
        }
        logger.info("notifying init daemon")
        if let error = systemdReporter?.ready() {
            logger.error("failed to notify systemd for readiness", ["error": .error(error)])
        } else {
            logger.info("successfully notified init daemon")
        }
        storeIntegrity.begin(member, scrubInterval: UInt64(max(0, configuration.scrubInterval))) { [weak self] in self?.shutDown() }
        backgroundTasks += [MemoryTrimmer(member), PrefixActivityTimer(member)]
    }

    private func reload() {
        logger.reopen()
        logger.info("received SIGHUP; reloading certificates. Other settings need a restart")
        for context in [tls?.clients, tls?.peers, tls?.toPeers] { context?.reload() }
    }

    // MARK: Stop

    /// The listeners are closed, because only a refusal makes a proxy try the next member at once.
    private func withoutClients(_ then: @escaping (_ readmit: @escaping () -> Void) -> Void) {
        logger.info("sending clients to other members before this one is removed")
        for listener in exchange(&clientListeners, with: []) { listener.stop() }
        server?.dismissClients { [weak self] in
            then {
                guard let self, !self.isStopping, self.clientListeners.isEmpty else { return }
                do throws(SystemError) { try self.bindClients(includingMetrics: false) } catch { return self.fail(error.etcdDescription) }
                for listener in self.clientListeners { listener.resume() }
            }
        }
    }

    private func received(_ signal: Int32) {
        let name = signal == SIGTERM ? "terminated" : signal == SIGINT ? "interrupt" : "signal \(signal)"
        logger.log(.info, .stopSignal, list: [("signal", .text(name))])
        if isStopping { return }
        endedBySignal = signal
        shutDown()
    }

    private func shutDown() {
        guard !isStopping else { return }
        isStopping = true
        if exitCode == 0 { systemdReporter?.stopping() }
        logger.info("closing etcd server", ["name": .text(configuration.name), "data-dir": .text(configuration.dataDirectory)])
        api?.servingStatus.setServing(false)
        if isServing { log("grpc service status changed", [("service", ""), ("status", "NOT_SERVING")]) }
        guard let member, !member.isStopped else { return drain() }
        member.leadership.resign { [weak self] in self?.drain() }
    }

    private func drain() {
        for listener in exchange(&clientListeners, with: []) + exchange(&otherListeners, with: []) { listener.stop() }
        guard let server else { return finish() }
        tracer?.exporter.send()
        let timer = loop.schedule(after: 5_000_000_000) { [weak self] in self?.finish() }
        let drain = api?.pipeline.drain ?? { server.drain($0) }
        drain { [weak self] in
            self?.loop.cancel(timer)
            // Not at once, because the replica may just be sending the last response.
            self?.loop.schedule(after: 0) { self?.finish() }
        }
    }

    private func finish() {
        discovery?.cancel()
        bootstrapTransport?.stop()
        member?.stop()
        storeIntegrity.end()
        transport?.stop()
        server?.closeAll()
        metricsServer?.closeAll()
        accessLog?.finish()
        tracer?.close()
        logger.info("closed etcd server", ["name": .text(configuration.name), "data-dir": .text(configuration.dataDirectory)])
        loop.stop()
    }
}
