// Passes the confirmed report of the `HealthObserver` to the status line, the health unit, the metrics and the status page (ADR 49). The
// observations also serve the safety checks that need a quiet period, and a leader with a slow disk is asked to transfer its leadership.

import AgentProtocol
import Console
import Host
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules
import Transport

struct ClusterMonitor: Controller {
    private let agent: HostActor
    private let metrics: AgentMetrics
    private let statusLine: StatusLine
    private let page: EventLoopBound<AgentStatusPage>?
    private let mailbox: EventLoopMailbox
    /// For the metrics pages of members with and without TLS.
    private let secure: MemberHTTPClient
    private let plain: MemberHTTPClient
    private let loop: EventLoopBound<EventLoop>
    private let peerCredentials: TLSCredentials
    /// It connects from where the member does. An empty address stands for the kernel's choice.
    private var peer: (address: String, client: MemberHTTPClient)
    private var observer: HealthObserver
    private var slowLeader = SlowLeaderDetector()
    private var ports = [PortMonitor(.client), PortMonitor(.peer)]
    private var nextDiskSample: UInt64 = 0
    let initialDelay = Duration.seconds(2)

    private static let pause = Duration.seconds(5)
    /// For a change that is to be confirmed, and while the status page is open. It outlasts an election.
    private static let shortPause = Duration.seconds(2)
    /// In nanoseconds.
    private static let diskSampleInterval: UInt64 = 10_000_000_000

    init(
        _ loop: EventLoop, _ agent: HostActor, _ observer: HealthObserver, _ paths: ClusterPaths,
        _ metrics: AgentMetrics, _ statusLine: StatusLine, _ page: AgentStatusPage?
    ) {
        self.agent = agent
        self.observer = observer
        self.metrics = metrics
        self.statusLine = statusLine
        self.page = page.map { EventLoopBound($0) }
        mailbox = loop.mailbox
        let credentials = TLSCredentials(
            trustedCA: paths.client + "/ca.crt", certificate: paths.client + "/client.crt", key: paths.client + "/client.key")
        secure = MemberHTTPClient(lazilyOn: loop, credentials)
        plain = MemberHTTPClient(lazilyOn: loop, .none)
        self.loop = EventLoopBound(loop)
        peerCredentials = TLSCredentials(
            trustedCA: "\(paths.tls)/\(CertificateFiles.peerCA)", certificate: "\(paths.tls)/\(CertificateFiles.peer)",
            key: "\(paths.tls)/\(CertificateFiles.peerKey)")
        peer = ("", MemberHTTPClient(lazilyOn: loop, peerCredentials))
    }

    private var isConfirmingPorts: Bool { ports.contains(where: \.isConfirming) }

    mutating func runRound() async -> Duration {
        let isWatched = await withPage { $0.isWatched } == true
        metrics.recordAgentCertificate(secondsLeft: await agent.run { $0.identity.state().notAfter - $0.machine.now })
        let before = observer.tracker.report?.level
        let began = ContinuousClock.now
        do throws(OperationError) {
            guard let round = try await observer.observe(isUrgent: isWatched || isConfirmingPorts) else {
                await clear()
                return Self.shortPause
            }
            await publish(isNewVerdict: observer.tracker.report?.level != before, own: round.view.agents[round.host])
            let http = round.credentials.isPlaintext ? plain : secure
            await probePorts(round, http)
            await updatePage(round, http)
            // The next round must make new connections, with certificates that may have been renewed.
            for client in [secure, plain, peer.client] { await client.resetConnections() }
            await record(round.report, round.host, round.inventory)
        } catch { agent.environment.events.warn("the cluster cannot be observed: \(error)") }
        // A round that has waited for a silent host has already taken that long.
        if observer.tracker.isConfirming || isConfirmingPorts { return max(.zero, Self.shortPause - began.duration(to: .now)) }
        return isWatched ? Self.shortPause : Self.pause
    }

    private func withPage<Value: Sendable>(_ body: @escaping @Sendable (AgentStatusPage) -> Value) async -> Value? {
        guard let page else { return nil }
        return await withCheckedContinuation { continuation in mailbox.post { continuation.resume(returning: body(page.value)) } }
    }

    private func clear() async {
        guard metrics.observation != nil else { return }
        metrics.record(nil)
        _ = await withPage { $0.clear() }
        await agent.run { [statusLine] host in
            let machine = host.machine
            machine.fileErrors.reporting { try PublishedHealth.remove(cluster: machine.cluster, root: machine.paths.root) }
            statusLine.update(host)
        }
    }

    /// `own` is nil if this agent has not reached its own port.
    private func publish(isNewVerdict: Bool, own: AgentPB.ObserveResponse?) async {
        await agent.run { [metrics, statusLine, report = observer.tracker.report] host in
            let machine = host.machine
            if let seen = own ?? machine.fileErrors.reporting(else: nil, { try host.observe() }) {
                host.health.logDrift(seen)
                metrics.record(ClusterObservation(machine, seen, report))
            }
            if let report { machine.fileErrors.reporting { try PublishedHealth.write(report, root: machine.paths.root) } }
            if isNewVerdict { machine.fileErrors.reporting { try machine.backend.runHealthCheck(machine.cluster) } }
            statusLine.update(host)
        }
    }

    private mutating func probePorts(_ round: HealthObserver.Round, _ http: MemberHTTPClient) async {
        // etcd lets the kernel choose its source address.
        let source = round.inventory.engine.binary == nil ? round.inventory.hosts.first { $0.name == round.host }?.peerAddress : nil
        if peer.address != source ?? "" {
            let address = await runBlocking { source.map(SourceAddress.init) }
            peer = (source ?? "", MemberHTTPClient(lazilyOn: loop.value, peerCredentials, from: address))
        }
        for (index, monitor) in ports.enumerated() where monitor.isDue(at: Clock.monotonic(), round.view) {
            let failed = await monitor.targets(of: round.host, in: round.report).concurrentMap { [plain, peer = peer.client] host in
                let client = monitor.role == .client ? http : host.peersUseTLS ? peer : plain
                // An adopted member may use other peer certificates than those that its agent has.
                let isAdopted = [round.host, host.name].contains { round.inventory.adoptedUnit(of: $0) != nil }
                let mayBeUntrusted = monitor.role == .peer && isAdopted
                return await Self.isOpen(monitor.role, of: host, client, mayBeUntrusted: mayBeUntrusted) ? nil : host.name
            }
            ports[index].record(failed: failed.compactMap(\.self), at: Clock.monotonic())
            await agent.run { [hosts = ports[index].unreachable] in $0.measurements.unreachablePorts[monitor.role] = hosts }
        }
    }

    /// A whole request is made, because servers log a connection that ends before its handshake.
    private static func isOpen(_ role: CARole, of host: Inventory.Host, _ http: MemberHTTPClient, mayBeUntrusted: Bool) async -> Bool {
        switch await http.send(host.address(role), host.port(role), "/version") {
        case .success: true
        // A peer port closes a connection from an address that is not in the certificate.
        case .failure(.connect), .failure(.refused), .failure(.timeout), .failure(.closed): false
        case .failure: mayBeUntrusted
        }
    }

    private func updatePage(_ round: HealthObserver.Round, _ http: MemberHTTPClient) async {
        guard let observation = metrics.observation, let isDue = await withPage({ $0.needsMetrics(at: Clock.monotonic()) }) else { return }
        let hosts = isDue && round.view.record?.activeMembership != nil ? round.report.rows.filter(\.isMember).map(\.host) : []
        let counters = await MetricsSampler.scrape(hosts, http)
        let audit = await agent.run { $0.log.recentRecords() }
        _ = await withPage { $0.update(observation, counters, audit: audit, at: Clock.monotonic()) }
    }

    private mutating func record(_ report: ClusterReport, _ name: String, _ inventory: Inventory) async {
        let now = Clock.monotonic()
        let lags = report.rows.compactMap { row in row.isMember ? row.lag.map { (row.host.name, $0) } : nil }
        let isIdle = await agent.run { host in
            // An operation that began during the probe explains the term that the members reported.
            let record = host.machine.knownRecord
            host.measurements.elections.record(term: report.term, operation: record?.operation, at: now, wall: host.machine.now)
            host.measurements.lags.record(Dictionary(lags) { first, _ in first }, at: now)
            return record?.openOperation == nil && record?.pauseReason == ""
        }
        guard now >= nextDiskSample else { return }
        nextDiskSample = now + Self.diskSampleInterval
        let others = report.rows.compactMap { row -> SlowLeaderDetector.Voter? in
            guard row.isMember, row.host.name != name, row.view?.isHealthy == true, let facts = row.view?.facts, !facts.isLearner else {
                return nil
            }
            return SlowLeaderDetector.Voter(name: row.host.name, id: facts.memberID, lag: row.lag ?? .max, syncTime: row.syncTime)
        }
        let sample = SlowLeaderDetector.Observation(
            at: now, mayMove: inventory.movesLeaderOffSlowDisk && isIdle, leads: report.leader == name,
            syncTime: report.rows.first { $0.host.name == name }?.syncTime, syncTimeMost: inventory.syncTimeRefused, others: others)
        if let target = slowLeader.transferTarget(sample) { await transferLeadership(to: target, sample.syncTime ?? 0) }
    }

    private func transferLeadership(to target: SlowLeaderDetector.Voter, _ syncTime: UInt64) async {
        let reason = "its WAL fsync p99 is \(syncTime / 1_000_000) ms, compared with \((target.syncTime ?? 0) / 1_000_000) ms on the target"
        let client: (any MemberAPI)? = await agent.run { host in
            host.machine.fileErrors.reporting(else: nil) {
                try host.log.add(step: "move-leader", phase: "intent", "\(host.machine.name) to \(target.name): \(reason)")
                return try host.member.client()
            }
        }
        guard let client else { return }
        var (phase, outcome) = ("done", "transferred leadership to \(target.name)")
        do throws(OperationError) { try await client.perform(AgentPB.ChangeClusterRequest(action: .moveLeader, memberId: target.id)) } catch
        {
            (phase, outcome) = ("failed", "did not transfer leadership to \(target.name): \(error)")
        }
        await agent.run { [phase, outcome] host in
            host.machine.emit(.leaderMoved(outcome, reason))
            host.machine.fileErrors.reporting { try host.log.add(step: "move-leader", phase: phase, outcome) }
        }
    }
}

extension ClusterObservation {
    fileprivate init(_ machine: Machine, _ seen: AgentPB.ObserveResponse, _ report: ClusterReport?) {
        let record = machine.knownRecord
        var operation = record?.operation
        operation?.progress = seen.progress
        operation?.changed = max(record?.operation?.changed ?? 0, record?.openOperation == nil ? 0 : seen.lastStep)
        let inventory = machine.inventory
        self.init(
            cluster: machine.cluster, at: Clock.monotonic(), report: report, unit: seen.unit ?? AgentPB.UnitState(),
            certificates: Dictionary(seen.certificates.map { ($0.name, $0.notAfter - machine.now) }, uniquingKeysWith: min),
            operation: operation, isPaused: record?.pauseReason.isEmpty == false, syncTime: seen.syncTime == 0 ? nil : seen.syncTime,
            differences: seen.differences.count, backup: inventory.flatMap(machine.backupAge),
            disk: seen.diskSize == 0 ? nil : DiskCapacity(freeBytes: seen.diskFree, sizeBytes: seen.diskSize),
            metricsPort: inventory?.hosts.first { $0.name == machine.name }?.metricsPort)
    }
}
