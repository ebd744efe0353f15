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
final class ClusterWatch: @unchecked Sendable {
    private let loop: EventLoop
    private let service: AgentService
    let metrics: AgentMetrics
    private let page: AgentPage?
    private var slowLeaders: [String: SlowLeader] = [:]
    private static let interval: UInt64 = 10_000_000_000
    private static let firstLook: UInt64 = 2_000_000_000
    private static let watchedInterval: UInt64 = 2_000_000_000
    private var isLooking = false

    init(_ loop: EventLoop, _ service: AgentService, _ metrics: AgentMetrics, _ page: AgentPage?) {
        self.loop = loop
        self.service = service
        self.metrics = metrics
        self.page = page
    }

    func begin() {
        loop.schedule(after: Self.firstLook) { [weak self] in self?.lookAgain() }
        loop.schedule(after: Self.watchedInterval) { [weak self] in self?.lookForPage() }
    }

    private func lookAgain() {
        look(isForPage: false)
        loop.schedule(after: Self.interval) { [weak self] in self?.lookAgain() }
    }

    private func lookForPage() {
        // One cluster after the other, because silent members take time.
        if page?.isWatched == true, !isLooking { look(isForPage: true) }
        loop.schedule(after: Self.watchedInterval) { [weak self] in self?.lookForPage() }
    }

    private struct Local: Sendable {
        var host: String
        var sight: ClusterSight
        var inventory: Inventory
        var ledger: Ledger
        var seen: AgentPB.ObserveResponse
        var credentials: Credentials
        /// The end of the audit log, the oldest record first.
        var audit: [JSONValue]
    }

    private func look(isForPage: Bool) {
        isLooking = true
        let mailbox = loop.mailbox
        let metrics = metrics
        service.onHost { [self] keeper in
            let now = keeper.now
            if let leaf = try? Certificate.load(keeper.folders.certificate).first {
                metrics.sawAgentCertificate(secondsLeft: leaf.secondsLeft(now: now))
            }
            let found = keeper.clusters.compactMap { Self.local(keeper, $0, now) }
            mailbox.post {
                self.isLooking = !found.isEmpty
                metrics.keep(found.map(\.sight.cluster))
                self.page?.keep(found.map(\.sight.cluster))
                for local in found { self.ask(local, isForPage: isForPage) }
            }
        }
    }

    /// Nil for a cluster without a member on this host.
    private static func local(_ keeper: HostKeeper, _ cluster: String, _ now: Int64) -> Local? {
        // The steps and `covey doctor` report an inventory that cannot be read; there is nothing to look at then.
        guard let inventory = keeper.storedInventory(cluster), let ledger = try? keeper.ledger(cluster),
            ledger.members.contains(where: { $0.name == keeper.host.name }), let seen = try? keeper.observe(cluster)
        else { return nil }
        keeper.cluster(cluster).health.tell(seen)
        return Local(
            host: keeper.host.name,
            sight: ClusterSight(
                cluster: cluster, at: Clock.monotonic(), report: nil, unit: seen.unit ?? AgentPB.UnitState(),
                certificates: Dictionary(
                    seen.certificates.map { ($0.name, $0.notAfter - now) }, uniquingKeysWith: { min($0, $1) }),
                operation: seen.operation, isPaused: seen.isPaused,
                troubles: seen.troubles.filter { $0.verdict != .pass }.compactMap { Trouble(rawValue: $0.name) },
                differences: seen.differences.count, backup: keeper.backupAge(cluster, inventory),
                disk: DiskSpace.room(keeper.folders.data(cluster, inventory)).map { DiskRoom(freeBytes: $0.free, sizeBytes: $0.size) }),
            inventory: inventory, ledger: ledger, seen: seen,
            credentials: .init(toMembersOf: inventory, in: keeper.folders.configuration(cluster) + "/client"),
            audit: keeper.cluster(cluster).audit.end())
    }

    private func ask(_ local: Local, isForPage: Bool) {
        // Created each time, because certificates change. Without them nobody can be asked, and the level is "unknown".
        guard let gateway = try? Gateway(loop, local.credentials) else {
            isLooking = false
            return metrics.saw(local.sight)
        }
        let hosts =
            local.inventory.hosts.filter(local.ledger.has) + ClusterReport.strangers(local.inventory, local.ledger)
        let mailbox = loop.mailbox
        let metrics = metrics
        let slowest = service.syncs[local.sight.cluster]?.slowest(at: loop.now)
        var sight = local.sight
        sight.syncTime = slowest
        let known = sight
        let service = service
        let wantsCounts = local.ledger.state == .active && page?.wantsCounts(of: known.cluster, at: loop.now) == true
        Task {
            async let pages = HostPages.ask(hosts.filter { $0.name != local.host }, known.cluster, gateway)
            async let counts = wantsCounts ? PaceKeeper.ask(hosts, gateway) : [:]
            let views = await [String: MemberView].observe(hosts, gateway)
            var evidence = ClusterReport.Evidence(ledger: local.ledger)
            evidence.applyCommand = "covey apply"
            evidence.take(await pages)
            evidence.take(local.host, local.seen)
            if let slowest { evidence.syncTimes[local.host] = slowest }
            evidence.disks[local.host] = known.disk
            evidence.toldCertificates[local.host] = known.certificates.values.min()
            evidence.observed = Clock.wall()
            var sight = known
            let report = ClusterReport(local.inventory, evidence, views)
            sight.report = report
            let (whole, told) = (sight, await counts)
            mailbox.post {
                gateway.stop()
                metrics.saw(whole)
                self.page?.saw(whole, told, HostWords(local.host, local.seen), audit: local.audit, at: self.loop.now)
                self.isLooking = false
            }
            if isForPage { return }
            // Read again: an operation that began while members were asked explains the term they reported.
            let operation = await service.host { $0.lastOperation(known.cluster) }
            mailbox.post { self.keep(local, report, operation) }
        }
    }

    /// `operation`: the latest one after the members had answered.
    private func keep(_ local: Local, _ report: ClusterReport, _ operation: AgentPB.Operation?) {
        let cluster = local.sight.cluster
        service.elections[cluster, default: ElectionWatch()].saw(
            term: report.term, operation: operation, at: loop.now, wall: Int64(Clock.wall() / 1_000_000_000))
        service.lags[cluster, default: LagWatch()].saw(
            Dictionary(
                report.rows.compactMap { row in row.isMember ? row.lag.map { (row.host.name, $0) } : nil },
                uniquingKeysWith: { first, _ in first }),
            at: loop.now)
        let sight = SlowLeader.Sight(
            at: loop.now,
            mayMove: local.inventory.movesLeaderOffSlowDisk && !local.sight.isPaused && operation?.state != "open",
            leads: report.leader == local.host,
            syncTime: report.rows.first { $0.host.name == local.host }?.syncTime,
            syncTimeMost: local.inventory.syncTimeRefused,
            others: report.rows.compactMap { row in
                guard row.isMember, row.host.name != local.host, row.view?.isHealthy == true, let facts = row.view?.facts, !facts.isLearner
                else { return nil }
                return SlowLeader.Voter(name: row.host.name, id: facts.memberID, lag: row.lag ?? .max, syncTime: row.syncTime)
            })
        if let target = slowLeaders[cluster, default: SlowLeader()].judge(sight) { handOver(local, to: target, sight.syncTime ?? 0) }
    }

    /// This only asks the member. The next look shows who leads then.
    private func handOver(_ local: Local, to target: SlowLeader.Voter, _ syncTime: UInt64) {
        guard let gateway = try? Gateway(loop, local.credentials), let own = local.inventory.hosts.first(where: { $0.name == local.host })
        else { return }
        let cluster = local.sight.cluster
        let why = "its WAL fsync p99 is \(syncTime / 1_000_000) ms, compared with \((target.syncTime ?? 0) / 1_000_000) ms on the target"
        let mailbox = loop.mailbox
        Task { [service] in
            let isRecorded = await service.host { keeper in
                // Nothing is done that cannot be recorded.
                (try? keeper.cluster(cluster).audit.add(step: "move-leader", phase: "intent", "\(local.host) to \(target.name): \(why)"))
                    != nil
            }
            guard isRecorded else { return mailbox.post { gateway.stop() } }
            let answer = await gateway.ask(
                own.address, own.clientPort, "/v3/maintenance/transfer-leadership",
                .object([.init("targetID", .string(String(target.id)))]), timeoutSeconds: 10)
            let (phase, outcome) =
                switch answer {
                case .success(let said) where said.status == 200: ("done", "transferred leadership to \(target.name)")
                case .success(let said):
                    (
                        "failed",
                        "refused to transfer leadership to \(target.name): \(String(decoding: said.body.prefix(200), as: UTF8.self))"
                    )
                case .failure(let error): ("failed", "did not respond to the request to transfer leadership to \(target.name): \(error)")
                }
            HostEvent.leaderMoved(outcome, why).tell(on: local.host, of: cluster)
            _ = await service.host { keeper in
                // The leader has already moved, and the journal says so.
                try? keeper.cluster(cluster).audit.add(step: "move-leader", phase: phase, outcome)
            }
            mailbox.post { gateway.stop() }
        }
    }
}
