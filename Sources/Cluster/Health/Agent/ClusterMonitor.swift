// Probes all members every ten seconds, as `covey status` on this host would. The results serve /metrics, the status line and the safety
// checks that need a quiet period. A leader with a slow disk is asked to transfer its leadership. While the status page is open, the
// members are probed more often.

import Advice
import AgentProtocol
import Console
import Host
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

struct ClusterMonitor: Controller {
    private let agent: HostActor
    private let metrics: AgentMetrics
    private let page: EventLoopBound<AgentStatusPage>?
    private let mailbox: EventLoopMailbox
    /// For the metrics pages of members with and without TLS.
    private let secure: MemberHTTPClient
    private let plain: MemberHTTPClient
    private var connections: (hosts: [Inventory.Host], credentials: TLSCredentials, clients: [MemberClient])?
    private var slowLeader = SlowLeaderDetector()
    private var nextPoll: UInt64 = 0
    let initialDelay = Duration.seconds(2)

    /// In nanoseconds.
    private static let interval: UInt64 = 10_000_000_000

    init(_ loop: EventLoop, _ agent: HostActor, _ paths: ClusterPaths, _ metrics: AgentMetrics, _ page: AgentStatusPage?) {
        (self.agent, self.metrics, self.page, mailbox) = (agent, metrics, page.map { EventLoopBound($0) }, loop.mailbox)
        let credentials = TLSCredentials(
            trustedCA: paths.client + "/ca.crt", certificate: paths.client + "/client.crt", key: paths.client + "/client.key")
        (secure, plain) = (MemberHTTPClient(lazilyOn: loop, credentials), MemberHTTPClient(lazilyOn: loop, .none))
    }

    mutating func runRound() async -> Duration {
        let isDue = Clock.monotonic() >= nextPoll
        if isDue { nextPoll = Clock.monotonic() + Self.interval - 100_000_000 }
        let isWatched = await withPage { $0.isWatched } == true
        if isDue || isWatched { await poll(isForPage: !isDue) }
        return .seconds(2)
    }

    private func withPage<Value: Sendable>(_ body: @escaping @Sendable (AgentStatusPage) -> Value) async -> Value? {
        guard let page else { return nil }
        return await withCheckedContinuation { continuation in mailbox.post { continuation.resume(returning: body(page.value)) } }
    }

    private struct LocalObservation: Sendable {
        var observation: ClusterObservation
        var inventory: Inventory
        var ledger: Ledger
        var seen: AgentPB.ObserveResponse
        var credentials: TLSCredentials
        var audit: [JSONValue]
    }

    /// Nil if the host has no member.
    private static func observe(_ host: ManagedHost) -> LocalObservation? {
        let machine = host.machine
        guard let inventory = machine.renderedInventory, let record = machine.knownRecord, let ledger = record.membership,
            ledger.member(named: machine.name) != nil, var seen = machine.fileErrors.reporting(else: nil, { try host.observe() })
        else { return nil }
        host.health.logChanges(seen)
        // An operator's commands judge the certificates themselves. Alerts and other agents know only the findings.
        let hasExpired = seen.certificates.contains { $0.notAfter > 0 && $0.notAfter <= machine.now }
        for (problem, isFound) in [(HealthProblem.renewal, seen.isRenewalFailing), (.expiredCertificate, hasExpired)] where isFound {
            seen.problems.append(AgentPB.Check(name: problem.rawValue, verdict: problem.verdict, evidence: problem.text))
        }
        var operation = record.operation
        operation?.progress = seen.progress
        operation?.changed = max(record.operation?.changed ?? 0, record.openOperation == nil ? 0 : seen.lastStep)
        let observation = ClusterObservation(
            cluster: machine.cluster, at: Clock.monotonic(), report: nil, unit: seen.unit ?? AgentPB.UnitState(),
            certificates: Dictionary(seen.certificates.map { ($0.name, $0.notAfter - machine.now) }, uniquingKeysWith: min),
            operation: operation, isPaused: !record.pauseReason.isEmpty, syncTime: seen.syncTime == 0 ? nil : seen.syncTime,
            findings: seen.problems.filter { $0.verdict != .pass }.compactMap { HealthProblem(rawValue: $0.name) },
            differences: seen.differences.count, backup: machine.backupAge(inventory),
            disk: seen.diskSize == 0 ? nil : DiskCapacity(freeBytes: seen.diskFree, sizeBytes: seen.diskSize))
        return LocalObservation(
            observation: observation, inventory: inventory, ledger: ledger, seen: seen,
            credentials: TLSCredentials(toMembersOf: inventory, in: machine.paths.client), audit: host.log.recentRecords())
    }

    private mutating func clients(_ hosts: [Inventory.Host], _ local: LocalObservation) -> [MemberClient] {
        if let connections, connections.hosts == hosts, connections.credentials == local.credentials { return connections.clients }
        for client in connections?.clients ?? [] { client.close() }
        let clients = hosts.map { MemberClient(host: $0, address: $0.address, credentials: local.credentials) }
        connections = (hosts, local.credentials, clients)
        return clients
    }

    private mutating func poll(isForPage: Bool) async {
        let (secondsLeft, found) = await agent.run { ($0.identity.state().notAfter - $0.machine.now, Self.observe($0)) }
        metrics.recordAgentCertificate(secondsLeft: secondsLeft)
        guard let local = found else {
            metrics.record(nil)
            _ = await withPage { $0.clear() }
            return
        }
        let (name, http) = (local.seen.host, local.credentials.isPlaintext ? plain : secure)
        let hosts =
            local.inventory.hosts.filter(local.ledger.has) + ClusterReport.membersMissingFromInventory(local.inventory, local.ledger)
        let wantsCounters = await withPage { $0.needsMetrics(at: Clock.monotonic()) } == true && local.ledger.state == .active
        async let pages = AgentMetricsScraper.scrape(hosts.filter { $0.name != name }, local.observation.cluster, http)
        async let scraped = wantsCounters ? MetricsSampler.scrape(hosts, http) : [:]
        let views = await [String: MemberView].observe(clients(hosts, local))
        var evidence = ClusterReport.Observations(ledger: local.ledger)
        evidence.applyCommand = Remedy.apply.description
        evidence.add(await pages)
        evidence.add(name, local.seen)
        (evidence.syncTimes[name], evidence.disks[name]) = (local.observation.syncTime, local.observation.disk)
        (evidence.publishedCertificates[name], evidence.observed) = (local.observation.certificates.values.min(), Clock.wall())
        let (report, counters) = (ClusterReport(local.inventory, evidence, views), await scraped)
        // The certificates may be renewed before the next round.
        await http.resetConnections()
        var observation = local.observation
        observation.report = report
        observation.metricsPort = local.inventory.hosts.first { $0.name == name }?.metricsPort
        observation.peerFindings = await pages.values.flatMap(\.findings)
        metrics.record(observation)
        _ = await withPage { [observation] in
            $0.update(observation, counters, HostFindingMessages(name, local.seen), audit: local.audit, at: Clock.monotonic())
        }
        if !isForPage { await record(report, local) }
    }

    private mutating func record(_ report: ClusterReport, _ local: LocalObservation) async {
        let (name, now) = (local.seen.host, Clock.monotonic())
        let lags = report.rows.compactMap { row in row.isMember ? row.lag.map { (row.host.name, $0) } : nil }
        let isIdle = await agent.run { host in
            // An operation that began during the probe explains the term that the members reported.
            let record = host.machine.knownRecord
            host.measurements.elections.record(term: report.term, operation: record?.operation, at: now, wall: host.machine.now)
            host.measurements.lags.record(Dictionary(lags) { first, _ in first }, at: now)
            return record?.openOperation == nil && record?.pauseReason == ""
        }
        let others = report.rows.compactMap { row -> SlowLeaderDetector.Voter? in
            guard row.isMember, row.host.name != name, row.view?.isHealthy == true, let facts = row.view?.facts, !facts.isLearner else {
                return nil
            }
            return SlowLeaderDetector.Voter(name: row.host.name, id: facts.memberID, lag: row.lag ?? .max, syncTime: row.syncTime)
        }
        let sample = SlowLeaderDetector.Observation(
            at: now, mayMove: local.inventory.movesLeaderOffSlowDisk && isIdle, leads: report.leader == name,
            syncTime: report.rows.first { $0.host.name == name }?.syncTime, syncTimeMost: local.inventory.syncTimeRefused, others: others)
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
