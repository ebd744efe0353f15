// `covey agent`, the daemon on each host. It serves requests on port 2378, runs the controllers, and reports to systemd.

import Advice
import Crypto
import Glibc
import Host
import IO
import Inventory
import Linux
import Rules
import Systemd
import TLS
import Transport

final class AgentDaemon {
    struct Settings: Sendable {
        var directories: AgentPaths
        /// Empty: systemd, if it runs this machine.
        var supervisor: String
        /// HOST:PORT; empty: the agent's address with the usual port; `off`: none.
        var metrics = ""
        /// HOST:PORT of the status page; empty: only this machine, at the usual port; `off`: none.
        var page = ""
        /// The inventory file to follow; empty: the usual path; `off`: none.
        var inventory = ""
        /// The pause after each member that is restarted.
        var soak = Duration.seconds(30)
        /// Why the server would refuse a configuration file.
        var refusal: @Sendable ([UInt8]) -> String? = { _ in nil }

        var inventoryPath: String? {
            inventory == "off" ? nil : inventory.isEmpty ? directories.followedInventory : inventory
        }
    }

    private let settings: Settings
    private let paths: ClusterPaths
    private let host: HostRecord
    private let loop: EventLoop
    /// The control port has its own thread, so that an operator never waits behind the clients of the anonymous ports.
    private let controlLoop: EventLoop
    private let agent: HostAgent
    private let service: AgentService
    private let tls: TLSContext
    private let notifier = SystemdNotifier()
    private let metrics: AgentMetrics
    private let metricsServer: HTTPServer
    private let webhookReceipts = WebhookReceiptPage()
    /// Nil if the status page is off.
    private let page: AgentStatusPage?
    private let supervisor: String
    private let signals: SignalHandler
    private var metricsListener: Listener?
    private var listener: Listener?

    static func run(_ settings: Settings) -> Int32 {
        FileSystem.distrustOtherUsers()
        do {
            let agent = try AgentDaemon(settings)
            return try agent.serve()
        } catch {
            TerminalOutput.error("covey agent: \(error)\n")
            return 1
        }
    }

    private init(_ settings: Settings) throws {
        guard let host = try HostRecord(in: settings.directories, on: LinuxDisk()) else {
            throw AgentError(
                .failed,
                "this host is not enrolled (\(settings.directories.hostFile) does not exist); on the operator's machine, run: "
                    + "\(Remedy.enroll(host: "HOST"))"
            )
        }
        guard let binary = MemberProcess.ownBinary() else {
            throw AgentError(.failed, "cannot find the covey binary through /proc/self/exe")
        }
        let usesSystemd = settings.supervisor.isEmpty ? SystemdDBusClient.isPresent : settings.supervisor == "systemd"
        let directories = usesSystemd ? try settings.directories.locatingReleases(of: host.cluster) : settings.directories
        (self.settings, paths, self.host, supervisor) = (settings, directories[host.cluster], host, usesSystemd ? "systemd" : "processes")
        let loop = try EventLoop()
        self.loop = loop
        // This must come before any thread is created, because threads inherit the blocked signals.
        var loadedTLS: TLSContext?
        signals = try SignalHandler(loop, reload: { loadedTLS?.reload() }, stop: { _ in loop.stop() })
        var agentSettings = HostAgent.Settings()
        agentSettings.inventoryPath = settings.inventoryPath
        agentSettings.soak = settings.soak
        agentSettings.validateConfiguration = settings.refusal
        agent = try HostAgent(directories, host, agentSettings, .linux(usesSystemd: usesSystemd)) {
            guard usesSystemd else { return try ProcessBackend(directories, binary: binary) }
            return SystemdBackend(AdoptedUnitRegistry(directories, on: LinuxDisk()))
        } connect: {
            try ClusterAccess(directories, host)
        }

        var configuration = TLSConfiguration.server(certificate: directories.certificate, key: directories.key, trustedCA: directories.ca)
        configuration.minimumVersion = .tls13
        configuration.applicationProtocols = ["h2"]
        configuration.revocationFile = directories.revokedIdentities
        tls = try TLSContext(configuration) { TerminalOutput.error("covey agent: \($0)\n") }
        loadedTLS = tls
        controlLoop = try EventLoop()
        service = AgentService(controlLoop, agent, caFile: directories.ca)
        metrics = AgentMetrics(host: host.name)
        metricsServer = HTTPServer(loop: loop, router: GRPCRouter(), limits: .anonymous)
        page = settings.page == "off" ? nil : AgentStatusPage(loop, directories, host)
    }

    /// An agent with a name, or behind NAT, can listen on any machine, so a clone's agent would act as the original.
    private func checkIsNoCopy() throws {
        let originals = BlockingQueue<String>()
        BackgroundThread.detach(name: "copy-check") { [host] in
            let probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", limit: 2_000_000_000, usesHTTP2: true, verifies: false)
            for address in SourceAddress.addresses(of: host.address) where !address.isHostLocal && !Socket.isLocalAddress(address.host) {
                // Without a response nothing is known, and a host must be able to start alone.
                let shown = try? probe.handshake(address.host, host.port, name: host.name, confirmed: false)
                if shown?.clusterUID == host.uid, shown?.commonName == AgentIdentity.commonName(host.name) { originals.push(address.host) }
            }
            originals.close()
        }
        // Name servers that are down must not hold up the start.
        guard let original = originals.takeAll(atMost: 3_000_000_000)?.first else { return }
        throw AgentError(
            .failed,
            "this host is a copy of \(host.name), whose agent runs at \(original). Switch it off, or list it under another name, "
                + "and run on the operator's machine: \(Remedy.enroll(host: "HOST"))")
    }

    private func serve() throws -> Int32 {
        if !AddressText.isIP(host.address) || host.listenAddress != nil { try checkIsNoCopy() }
        if let local = host.listenAddress { ConnectionRouting.use(OwnAddressRouter(host.address, to: AddressText.reaching(local))) }
        let address = try listenAddress(port: host.port)
        do throws(SystemError) {
            listener = try Listener(
                address, loop: controlLoop, freeDescriptor: { [service] in HTTPServer.evictConnections(in: [service.server], for: $0) }
            ) {
                [self] descriptor in
                service.server.add(descriptor, tls: tls.makeServerSession(), grpcOnly: true)
            }
        } catch {
            guard error.code == EADDRNOTAVAIL else { throw error }
            throw AgentError(
                .failed,
                "this host was enrolled as \(host.name) at \(host.address), which is not one of its addresses. If it is a copy of that "
                    + "host, has moved or is behind NAT, correct the inventory, and run on the operator's machine: "
                    + "\(Remedy.enroll(host: "HOST"))")
        }
        try serveMetrics(host)
        if let notice = try page?.listen(settings.page) { TerminalOutput.error("covey agent: \(notice)\n") }
        if supervisor == "systemd" { try SandboxWatcher.start(paths) }
        startControllers()
        JournalEventLog().record(.ready(address: "\(address)", supervisor: supervisor), on: host.name, of: "")
        try notifier.ready(status: "\(host.name) ready")
        let control = EventLoopBound(controlLoop)
        let controlThread = BackgroundThread(name: "control") { control.value.run() }
        loop.run()
        controlLoop.mailbox.post { control.value.stop() }
        controlThread.join()
        // The agent exits whether or not systemd receives this.
        try? notifier.stopping(status: "\(host.name) stopped: this host is not monitored, and renews no certificates")
        listener?.stop()
        metricsListener?.stop()
        page?.stop()
        return 0
    }

    private func listenAddress(port: Int) throws -> SocketAddress {
        let place = host.listenAddress ?? AddressText.listening(for: host.address)
        guard let address = try SocketAddress.listening(host: place, port: String(port)).first else {
            throw AgentError(.failed, "\(place) is not a valid address")
        }
        return address
    }

    /// Served without TLS, as exporters do. The page contains no secrets, and requests can only read.
    private func serveMetrics(_ host: HostRecord) throws {
        guard settings.metrics != "off" else { return }
        let given = settings.metrics
        guard let address = try given.isEmpty ? listenAddress(port: paths.agent.instance.metricsPort) : SocketAddress.listening(at: given)
        else { throw AgentError(.failed, "--metrics \(given): expected HOST:PORT or off") }
        let endpoint = MetricsEndpoint(loop, metricsServer, metrics, webhookReceipts, paths)
        metricsServer.router.http = { request, call, _ in endpoint.handle(call, method: request.method, target: request.target) }
        metricsListener = try Listener(
            address, loop: loop, freeDescriptor: { [metricsServer] in HTTPServer.evictConnections(in: [metricsServer], for: $0) }
        ) {
            [metricsServer] descriptor in
            metricsServer.add(descriptor, httpOnly: true)
        }
    }

    private func lastFindings() -> [Finding] {
        do { return try PublishedHealth.lastFindings(cluster: host.cluster, root: paths.root) } catch {
            agent.actor.environment.events.warn("the last health report cannot be read, so its findings get no end in the log: \(error)")
            return []
        }
    }

    /// The controllers run until the process exits.
    private func startControllers() {
        let (actor, notifier) = (agent.actor, notifier)
        let statusLine = StatusLine(metrics, notifier)
        let observer = agent.healthObserver(ClusterProbe(isRoutine: true), inheriting: lastFindings())
        var controllers: [any Controller] = [
            ClusterMonitor(loop, actor, observer, paths, metrics, statusLine, page),
            StatusReporter(agent: actor, statusLine: statusLine, http: MemberHTTPClient(lazilyOn: loop, .none)),
            WebhookNotifier(loop, actor, metrics, webhookReceipts, host: host.name, root: paths.root),
        ]
        if supervisor == "processes" {
            controllers.append(HostController(agent: actor, interval: .milliseconds(200)) { $0.machine.backend.tick() })
        }
        if supervisor == "systemd" {
            controllers.append(MountWaiter(actor))
            controllers.append(
                HostController(agent: actor, interval: .seconds(10)) { host in
                    host.machine.fileErrors.reporting { try MemoryProtection.update(host.machine) }
                })
        }
        // The heartbeat comes from the host's actor, so that an agent that hangs there is restarted. A lost one is followed by another.
        if let interval = notifier.watchdogInterval {
            controllers.append(HostController(agent: actor, interval: .nanoseconds(interval / 2)) { _ in try? notifier.watchdog() })
        }
        let inhibitor = supervisor == "systemd" ? LogindInhibitor(agent.maintenance, paths.agent.instance) : nil
        Task { [agent, controllers] in await agent.runControllers(inhibitor: inhibitor, and: controllers) }
    }
}
