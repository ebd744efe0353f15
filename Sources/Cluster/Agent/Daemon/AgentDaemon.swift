// `covey agent`, the daemon on each host. It serves the operator's commands on port 2378, reports to systemd, and checks the health
// of the members it runs.

import Crypto
import Glibc
import HTTP1
import Host
import Inventory
import JSON
import Linux
import Operations
import Planner
import Protobuf
import Systemd
import TLS
import Telemetry
import Transport

final class AgentDaemon {
    struct Settings {
        var root: String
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
    }

    private let loop: EventLoop
    private let hostState: HostState
    private let service: AgentService
    private let tls: TLSContext
    private let manager = SystemdNotifier()
    private let httpClient: HTTP1Client
    private let metrics: AgentMetrics
    private let monitor: ClusterMonitor
    /// Nil when the status page is switched off.
    private let page: AgentStatusPage?
    private let pageAddress: String
    private let periodicTasks: PeriodicTaskScheduler
    private let reconciler: Reconciler?
    private let metricsAddress: String
    private let metricsServer: HTTPServer
    private var metricsListener: Listener?
    private var listener: Listener?
    private var signals: SignalHandler?
    private var status = ""
    /// What to report about the agent's own certificate; empty while it is valid.
    private var identity = ""

    static func run(_ settings: Settings) -> Int32 {
        do {
            let agent = try AgentDaemon(settings)
            return try agent.serve()
        } catch {
            TerminalOutput.error("covey agent: \(error)\n")
            return 1
        }
    }

    struct StartupError: Error, CustomStringConvertible { var description: String }

    private init(_ settings: Settings) throws {
        let directories = AgentPaths(root: settings.root)
        guard let bytes = try FileSystem.readIfExists(directories.hostFile) else {
            throw StartupError(
                description:
                    "this host is not enrolled (\(directories.hostFile) does not exist); on the operator's machine, run: covey enroll HOST"
            )
        }
        guard let json = try? JSONValue(parsing: bytes), let host = HostRecord(json)
        else {
            throw StartupError(description: "\(directories.hostFile) cannot be read; enroll this host again")
        }
        guard let binary = MemberProcess.ownBinary() else {
            throw StartupError(description: "cannot find the covey binary through /proc/self/exe")
        }
        let usesSystemd = settings.supervisor.isEmpty ? SystemdDBusClient.isPresent : settings.supervisor == "systemd"
        let backend: any ServiceBackend =
            try usesSystemd ? SystemdBackend(AdoptedUnitRegistry(directories: directories)) : ProcessBackend(directories, binary: binary)
        loop = try EventLoop()
        // Must come before any thread is created, because threads inherit the blocked signals.
        var stop: (() -> Void)?
        signals = try SignalHandler(loop) { _ in stop?() }
        directories.recoverInterruptedRenewal()
        var configuration = TLSConfiguration.server(
            certificate: directories.certificate, key: directories.key, trustedCA: directories.ca)
        configuration.minimumVersion = .tls13
        configuration.applicationProtocols = ["h2"]
        configuration.revocationFile = directories.revokedIdentities
        hostState = HostState(directories, host, backend)
        hostState.validateConfiguration = settings.refusal
        try hostState.identity.writeRevoked()
        tls = try TLSContext(configuration)
        service = AgentService(loop, hostState)
        service.routeStepsAndQueries()
        httpClient = HTTP1Client(loop: loop, tls: nil, resolver: DNSResolver(loop))
        metrics = AgentMetrics(host: host.name)
        page = settings.page == "off" ? nil : AgentStatusPage(loop, directories, host)
        pageAddress = settings.page
        monitor = ClusterMonitor(loop, service, metrics, page)
        periodicTasks = PeriodicTaskScheduler(loop, service, directories, host: host.name)
        let file = settings.inventory.isEmpty ? directories.root + InventoryWatcher.defaultPath : settings.inventory
        reconciler =
            settings.inventory == "off"
            ? nil : Reconciler(loop, service, directories, host.name, path: file, soak: settings.soak)
        metricsAddress = settings.metrics
        metricsServer = HTTPServer(loop: loop, router: GRPCRouter())
        stop = { [loop] in loop.stop() }
    }

    private func serve() throws -> Int32 {
        let host = hostState.host
        let addresses = try SocketAddress.resolve(host: host.address, port: String(host.port), passive: true)
        guard let address = addresses.first else {
            throw StartupError(description: "\(host.address) is not an address of this host")
        }
        do throws(SystemError) {
            listener = try Listener(
                address, loop: loop, freeDescriptor: { [service] in HTTPServer.evictConnections(in: [service.server], for: $0) }
            ) {
                [self] descriptor in
                service.server.add(descriptor, tls: tls.makeServerSession(), grpcOnly: true)
            }
        } catch {
            guard error.code == EADDRNOTAVAIL else { throw error }
            throw StartupError(
                description: "this host was enrolled as \(host.name) at \(host.address), which is not one of its addresses. Was "
                    + "\(hostState.directories.identity) copied from that host? To give this host its own identity, run on the operator's "
                    + "machine: covey enroll HOST")
        }
        try serveMetrics(host)
        if let notice = try page?.listen(pageAddress) { TerminalOutput.error("covey agent: \(notice)\n") }
        service.begin()
        service.onHost { hostState in for name in hostState.clusters { hostState.cluster(name).recover() } }
        monitor.begin()
        reconciler?.begin()
        poll()
        periodicTasks.poll()
        heartbeat()
        tick()
        HostEvent.ready(address: "\(address)", supervisor: hostState.backend.name).emit(on: host.name, of: "")
        try manager.ready(status: "\(host.name) ready")
        loop.run()
        // If systemd no longer listens, there is nobody to tell.
        try? manager.stopping()
        listener?.stop()
        metricsListener?.stop()
        page?.stop()
        return 0
    }

    /// Served without TLS, as exporters do. The page contains no secrets, and requests can only read.
    private func serveMetrics(_ host: HostRecord) throws {
        guard metricsAddress != "off" else { return }
        let usual = "\(AddressText.inURL(host.address)):\(HostMetrics.port)"
        let wanted = metricsAddress.isEmpty ? usual : metricsAddress
        guard let address = try SocketAddress.listening(at: wanted) else {
            throw StartupError(description: "--metrics \(wanted): expected HOST:PORT or off")
        }
        metricsServer.router.http = { [metrics, unowned metricsServer] request, call, _ in
            let isKnown = request.path == "/metrics" && request.method == "GET"
            metricsServer.respond(
                call, status: isKnown ? 200 : 404,
                headers: [("Content-Type", isKnown ? AgentMetrics.contentType : "text/plain; charset=utf-8")],
                body: Array((isKnown ? metrics.text : "see /metrics\n").utf8))
        }
        metricsListener = try Listener(
            address, loop: loop, freeDescriptor: { [metricsServer] in HTTPServer.evictConnections(in: [metricsServer], for: $0) }
        ) {
            [metricsServer] descriptor in
            metricsServer.add(descriptor, httpOnly: true)
        }
    }

    // MARK: From time to time

    private func tick() {
        guard hostState.backend.name == "processes" else { return }
        service.onHost { $0.backend.tick() }
        loop.schedule(after: 200_000_000) { [weak self] in self?.tick() }
    }

    /// Goes through the host's thread, so that an agent that hangs there is restarted as well.
    private func heartbeat() {
        guard let interval = manager.watchdogInterval else { return }
        let mailbox = loop.mailbox
        let manager = manager
        service.onHost { _ in
            mailbox.post {
                // A lost datagram is followed by another one.
                try? manager.watchdog()
            }
        }
        loop.schedule(after: interval / 2) { [weak self] in self?.heartbeat() }
    }

    private func poll() {
        let service = service
        let box = WeakReference(self)
        let mailbox = loop.mailbox
        service.onHost { hostState in
            let members = hostState.clusters.map { name in
                let hosted = hostState.cluster(name)
                hosted.server.reloadUnitsIfNeeded()
                // The steps report a ledger that cannot be read.
                hosted.admission.open(try? hosted.records.ledger())
                return MemberObservation(
                    cluster: name,
                    port: hosted.inventory?.hosts.first { $0.name == hostState.host.name }?.metricsPort,
                    unit: (try? hostState.backend.state(name)) ?? AgentPB.UnitState(active: "unknown"),
                    operation: hostState.lastOperation(name), certificates: hosted.certificates.expiryStatus())
            }
            let expiry = hostState.identity.expiryStatus()
            mailbox.post {
                box.value?.identity = expiry.level > .good ? expiry.text : ""
                box.value?.updateStatus(members)
            }
        }
        loop.schedule(after: 5_000_000_000) { [weak self] in self?.poll() }
    }

    private struct MemberObservation: Sendable {
        var cluster: String
        var port: Int?
        var unit: AgentPB.UnitState
        var operation: AgentPB.Operation?
        var certificates: CertificateExpiryWarning?
    }

    private func updateStatus(_ members: [MemberObservation]) {
        var parts: [String] = []
        for member in members {
            let health = service.health[member.cluster] ?? "health not known yet"
            var text = "\(member.cluster) \(member.unit.active)"
            if member.unit.active == "active" {
                text += ", \(health)"
                if let cluster = metrics.observation(member.cluster)?.text, !cluster.isEmpty { text += ", \(cluster)" }
                probeMember(member)
            } else {
                service.health[member.cluster] = nil
                service.syncs[member.cluster] = nil
                service.replacedLibraries[member.cluster] = nil
            }
            if let warning = metrics.observation(member.cluster)?.warning, !warning.isEmpty { text += ", \(warning)" }
            if let operation = member.operation, operation.state == "open" {
                text += ", operation \(operation.kind) in progress"
            }
            if let expiry = member.certificates, expiry.level > .good { text += ", \(expiry.text)" }
            parts.append(text)
        }
        if parts.isEmpty { parts.append("\(hostState.host.name) ready, no member") }
        if let reconcileStatus = reconciler?.currentStatus, !reconcileStatus.message.isEmpty, !reconcileStatus.isSettled {
            parts.append("inventory file: \(reconcileStatus.message.split(separator: "\n").joined(separator: " ").prefix(300))")
        }
        if !identity.isEmpty { parts.append(identity) }
        let text = parts.joined(separator: " · ")
        guard text != status else { return }
        status = text
        // A failure is ignored here as well.
        try? manager.status(text)
    }

    private func probeMember(_ member: MemberObservation) {
        guard let port = member.port else { return }
        get("/health", port) { [weak self] page in self?.recordHealth(member.cluster, Self.health(page)) }
        get("/metrics", port) { [weak self] page in
            // The health page reports a member that does not answer.
            guard let self, case .success(let body) = page else { return }
            let page = String(decoding: body, as: UTF8.self)
            service.syncs[member.cluster, default: FsyncLatencyMonitor()].record(page, at: loop.now)
            // Upstream's server does not report this.
            let replaced = page.split(separator: "\n").first { $0.hasPrefix(ProcessMetrics.replacedLibraries + " ") }
            service.replacedLibraries[member.cluster] = replaced?.split(separator: " ").last.flatMap { Double($0) }.map { Int($0) }
        }
    }

    private func get(_ path: String, _ port: Int, _ done: @escaping (Result<[UInt8], HTTPClientError>) -> Void) {
        var request = HTTP1ClientRequest("GET", path)
        request.timeout = 3_000_000_000
        _ = httpClient.send(request, to: HTTPOrigin(isTLS: false, host: "127.0.0.1", port: String(port)), ResponseCollector(done))
    }

    private static func health(_ page: Result<[UInt8], HTTPClientError>) -> String {
        switch page {
        case .failure(let error): return "unreachable: \(error)"
        case .success(let body):
            // An answer that is not JSON does not report any health.
            let json = try? JSONValue(parsing: body)
            if json?["health"]?.string == "true" { return "healthy" }
            return "unhealthy: \(json?["reason"]?.string ?? String(decoding: body.prefix(80), as: UTF8.self))"
        }
    }

    private func recordHealth(_ cluster: String, _ text: String) {
        let before = service.health[cluster]
        service.health[cluster] = text
        guard let before, before != text else { return }
        HostEvent.health(before: before, now: text).emit(on: hostState.host.name, of: cluster)
    }

    private final class ResponseCollector: HTTP1ResponseHandler {
        /// No member's page is this long, so the rest is not read.
        private static let bytesMax = 4 << 20
        private var body: [UInt8] = []
        private let done: (Result<[UInt8], HTTPClientError>) -> Void

        init(_ done: @escaping (Result<[UInt8], HTTPClientError>) -> Void) { self.done = done }

        func head(_ head: HTTPResponseHead) {}
        func body(_ bytes: RawSpan) { if body.count < Self.bytesMax { body.append(bytes) } }
        func failed(_ error: HTTPClientError) { done(.failure(error)) }
        func ended() { done(.success(body)) }
    }

    /// Created and used only on the loop.
    private final class WeakReference: @unchecked Sendable {
        weak var value: AgentDaemon?
        init(_ value: AgentDaemon) { self.value = value }
    }
}
