// Looks at the agent's clusters every ten seconds. It asks all members, as `covey status` on this host would, and keeps the result
// for /metrics, for systemd, and for gates that require a quiet period. It asks a leader with a slow disk to hand over. While
// somebody has the status page open it also looks more often, for the page alone.

import AgentAPI
import Console
import Crypto
import Host
import Inventory
import JSON
import Linux
import Operations
import Planner
import Protobuf

// Used on the loop's thread only, but for the task that waits for answers.
final class ClusterMonitor: @unchecked Sendable {
    private let loop: EventLoop
    private let service: AgentService
    let metrics: AgentMetrics
    private let page: AgentStatusPage?
    private var slowLeaders: [String: SlowLeaderDetector] = [:]
    private static let interval: UInt64 = 10_000_000_000
    private static let firstPollDelay: UInt64 = 2_000_000_000
    private static let watchedInterval: UInt64 = 2_000_000_000
    private var isPolling = false

    init(_ loop: EventLoop, _ service: AgentService, _ metrics: AgentMetrics, _ page: AgentStatusPage?) {
        self.loop = loop
        self.service = service
        self.metrics = metrics
        self.page = page
    }

    func begin() {
        loop.schedule(after: Self.firstPollDelay) { [weak self] in self?.pollPeriodically() }
        loop.schedule(after: Self.watchedInterval) { [weak self] in self?.pollForStatusPage() }
    }

    private func pollPeriodically() {
        poll(isForPage: false)
        loop.schedule(after: Self.interval) { [weak self] in self?.pollPeriodically() }
    }

    private func pollForStatusPage() {
        // One cluster after the other, because silent members take time.
        if page?.isWatched == true, !isPolling { poll(isForPage: true) }
        loop.schedule(after: Self.watchedInterval) { [weak self] in self?.pollForStatusPage() }
    }

    private struct LocalObservation: Sendable {
        var host: String
        var observation: ClusterObservation
        var inventory: Inventory
        var ledger: Ledger
        var seen: AgentPB.ObserveResponse
        var credentials: TLSCredentials
        /// The end of the audit log, the oldest record first.
        var audit: [JSONValue]
    }

    private func poll(isForPage: Bool) {
        isPolling = true
        let mailbox = loop.mailbox
        let metrics = metrics
        service.onHost { [self] hostState in
            let now = hostState.now
            if let leaf = try? Certificate.load(hostState.directories.certificate).first {
                metrics.recordAgentCertificate(secondsLeft: leaf.secondsLeft(now: now))
            }
            let found = hostState.clusters.compactMap { Self.local(hostState, $0, now) }
            mailbox.post {
                self.isPolling = !found.isEmpty
                metrics.retainClusters(found.map(\.observation.cluster))
                self.page?.retainClusters(found.map(\.observation.cluster))
                for local in found { self.probeMembers(local, isForPage: isForPage) }
            }
        }
    }

    /// Nil for a cluster without a member on this host.
    private static func local(_ hostState: HostState, _ cluster: String, _ now: Int64) -> LocalObservation? {
        // The steps and `covey doctor` report an inventory that cannot be read; there is nothing to look at then.
        guard let inventory = hostState.storedInventory(cluster), let ledger = try? hostState.ledger(cluster),
            ledger.members.contains(where: { $0.name == hostState.host.name }),
            let seen = hostState.fileErrors.reporting(else: nil, { try hostState.observe(cluster) })
        else { return nil }
        hostState.cluster(cluster).health.logChanges(seen)
        return LocalObservation(
            host: hostState.host.name,
            observation: ClusterObservation(
                cluster: cluster, at: Clock.monotonic(), report: nil, unit: seen.unit ?? AgentPB.UnitState(),
                certificates: Dictionary(
                    seen.certificates.map { ($0.name, $0.notAfter - now) }, uniquingKeysWith: { min($0, $1) }),
                operation: seen.operation, isPaused: seen.isPaused,
                findings: seen.problems.filter { $0.verdict != .pass }.compactMap { HealthProblem(rawValue: $0.name) },
                differences: seen.differences.count, backup: hostState.backupAge(cluster, inventory),
                disk: DiskSpace.usage(hostState.directories.data(cluster, inventory)).map {
                    DiskCapacity(freeBytes: $0.free, sizeBytes: $0.size)
                }),
            inventory: inventory, ledger: ledger, seen: seen,
            credentials: .init(toMembersOf: inventory, in: hostState.directories.configuration(cluster) + "/client"),
            audit: hostState.cluster(cluster).audit.recentRecords())
    }

    private func probeMembers(_ local: LocalObservation, isForPage: Bool) {
        // Created each time, because certificates change. Without them nobody can be asked, and the level is "unknown".
        guard let memberHTTP = try? MemberHTTPClient(loop, local.credentials) else {
            isPolling = false
            return metrics.record(local.observation)
        }
        let hosts =
            local.inventory.hosts.filter(local.ledger.has) + ClusterReport.membersMissingFromInventory(local.inventory, local.ledger)
        let mailbox = loop.mailbox
        let metrics = metrics
        let slowest = service.syncs[local.observation.cluster]?.slowest(at: loop.now)
        var observed = local.observation
        observed.syncTime = slowest
        let known = observed
        let service = service
        let wantsCounts = local.ledger.state == .active && page?.needsMetrics(of: known.cluster, at: loop.now) == true
        Task {
            async let pages = AgentMetricsScraper.scrape(hosts.filter { $0.name != local.host }, known.cluster, memberHTTP)
            async let counts = wantsCounts ? MetricsSampler.scrape(hosts, memberHTTP) : [:]
            let views = await [String: MemberView].observe(hosts, memberHTTP)
            var evidence = ClusterReport.Observations(ledger: local.ledger)
            evidence.applyCommand = "covey apply"
            evidence.add(await pages)
            evidence.add(local.host, local.seen)
            if let slowest { evidence.syncTimes[local.host] = slowest }
            evidence.disks[local.host] = known.disk
            evidence.publishedCertificates[local.host] = known.certificates.values.min()
            evidence.observed = Clock.wall()
            var observed = known
            let report = ClusterReport(local.inventory, evidence, views)
            observed.report = report
            let (complete, counters) = (observed, await counts)
            mailbox.post {
                memberHTTP.stop()
                metrics.record(complete)
                self.page?.update(complete, counters, HostFindingMessages(local.host, local.seen), audit: local.audit, at: self.loop.now)
                self.isPolling = false
            }
            if isForPage { return }
            // Read again: an operation that began while members were asked explains the term they reported.
            let operation = await service.host { $0.lastOperation(known.cluster) }
            mailbox.post { self.recordReport(local, report, operation) }
        }
    }

    /// `operation`: the latest one after the members had answered.
    private func recordReport(_ local: LocalObservation, _ report: ClusterReport, _ operation: AgentPB.Operation?) {
        let cluster = local.observation.cluster
        service.elections[cluster, default: ElectionMonitor()].record(
            term: report.term, operation: operation, at: loop.now, wall: Int64(Clock.wall() / 1_000_000_000))
        service.lags[cluster, default: LagMonitor()].record(
            Dictionary(
                report.rows.compactMap { row in row.isMember ? row.lag.map { (row.host.name, $0) } : nil },
                uniquingKeysWith: { first, _ in first }),
            at: loop.now)
        let sample = SlowLeaderDetector.Observation(
            at: loop.now,
            mayMove: local.inventory.movesLeaderOffSlowDisk && !local.observation.isPaused && operation?.state != "open",
            leads: report.leader == local.host,
            syncTime: report.rows.first { $0.host.name == local.host }?.syncTime,
            syncTimeMost: local.inventory.syncTimeRefused,
            others: report.rows.compactMap { row in
                guard row.isMember, row.host.name != local.host, row.view?.isHealthy == true, let facts = row.view?.facts, !facts.isLearner
                else { return nil }
                return SlowLeaderDetector.Voter(name: row.host.name, id: facts.memberID, lag: row.lag ?? .max, syncTime: row.syncTime)
            })
        if let target = slowLeaders[cluster, default: SlowLeaderDetector()].transferTarget(sample) {
            transferLeadership(local, to: target, sample.syncTime ?? 0)
        }
    }

    /// This only asks the member. The next look shows who leads then.
    private func transferLeadership(_ local: LocalObservation, to target: SlowLeaderDetector.Voter, _ syncTime: UInt64) {
        guard let memberHTTP = try? MemberHTTPClient(loop, local.credentials),
            let own = local.inventory.hosts.first(where: { $0.name == local.host })
        else { return }
        let cluster = local.observation.cluster
        let why = "its WAL fsync p99 is \(syncTime / 1_000_000) ms, compared with \((target.syncTime ?? 0) / 1_000_000) ms on the target"
        let mailbox = loop.mailbox
        Task { [service] in
            let isRecorded = await service.host { hostState in
                // Nothing is done that cannot be recorded.
                (try? hostState.cluster(cluster).audit.add(step: "move-leader", phase: "intent", "\(local.host) to \(target.name): \(why)"))
                    != nil
            }
            guard isRecorded else { return mailbox.post { memberHTTP.stop() } }
            let response = await memberHTTP.send(
                own.address, own.clientPort, "/v3/maintenance/transfer-leadership",
                .object([.init("targetID", .string(String(target.id)))]), timeoutSeconds: 10)
            let (phase, outcome) =
                switch response {
                case .success(let reply) where reply.status == 200: ("done", "transferred leadership to \(target.name)")
                case .success(let reply):
                    (
                        "failed",
                        "refused to transfer leadership to \(target.name): \(String(decoding: reply.body.prefix(200), as: UTF8.self))"
                    )
                case .failure(let error): ("failed", "did not respond to the request to transfer leadership to \(target.name): \(error)")
                }
            HostEvent.leaderMoved(outcome, why).emit(on: local.host, of: cluster)
            _ = await service.host { hostState in
                // The leader has already moved, and the journal says so.
                try? hostState.cluster(cluster).audit.add(step: "move-leader", phase: phase, outcome)
            }
            mailbox.post { memberHTTP.stop() }
        }
    }
}
