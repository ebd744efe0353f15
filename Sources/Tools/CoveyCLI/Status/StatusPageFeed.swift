// Fills the status page of `covey up` and `covey ui` with what `covey status` would say now: every second while somebody has the
// page open, otherwise every twenty seconds for the plots.

import AgentAPI
import Console
import Crypto
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

// Used on the loop's thread only, but for the task that waits for answers.
final class StatusPageFeed: @unchecked Sendable {
    struct Refusal: Error { var text: String }

    static let defaultPort = HostMetrics.browserPort
    private static let watchedInterval: UInt64 = 1_000_000_000

    private let loop: EventLoop
    private let memberHTTP: MemberHTTPClient
    private let observer: ClusterObserver
    private let agents: AgentClient?
    private let source: String
    private let page: StatusPageServer
    private let file: PlotHistoryFile
    private var sampler: MetricsSampler
    private var memory = LastKnownStatus()
    private(set) var address = ""
    /// Whether the page opens without a link or a certificate.
    private var isAnonymous = true

    /// The result of one look at the cluster.
    private struct Sample: Sendable {
        /// Nil when there is nothing to look at because the ledger is missing. `covey status` explains it.
        var report: ClusterReport?
        var counts: [String: MemberCounters]
        var memory: LastKnownStatus
        var more: OperationActivity
    }

    /// `agents`: nil when the operator's identity is not on this machine.
    init(_ loop: EventLoop, _ memberHTTP: MemberHTTPClient, _ clusterObserver: ClusterObserver, agents: AgentClient? = nil, source: String)
    {
        self.loop = loop
        self.memberHTTP = memberHTTP
        self.observer = clusterObserver
        self.agents = agents
        self.source = source
        page = StatusPageServer(loop)
        file = PlotHistoryFile(clusterObserver.directory.root + "/pace")
        sampler = MetricsSampler(file)
    }

    /// `place`: empty for the usual port. If that is taken, a free one is used, because two clusters may run on one machine.
    func listen(_ place: String, _ rule: StatusPageAccess.Rule) throws(Refusal) {
        if case .thisMachine = rule { isAnonymous = true } else { isAnonymous = false }
        let places = place.isEmpty ? ["127.0.0.1:\(Self.defaultPort)", "127.0.0.1:0"] : [place]
        for place in places {
            do throws(SystemError) {
                guard let found = try SocketAddress.listening(at: place), AddressText.isLoopback(found.host) else { break }
                address = try page.listen(found, rule).address(found.host)
                return
            } catch { if place == places.last { throw Refusal(text: "\(error)") } }
        }
        throw Refusal(text: "expected a loopback ADDRESS:PORT, such as 127.0.0.1:\(Self.defaultPort)")
    }

    func begin() {
        let now = Int64(Clock.wall() / 1_000_000_000)
        let cluster = observer.file.inventory.name
        page.show(plots: file.read(now: now), of: cluster)
        refresh()
        guard let agents else { return }
        let (hosts, mailbox) = (observer.file.inventory.hosts.map(\.name), loop.mailbox)
        Task {
            let plots = await OperationActivity.metricsHistory(agents, hosts, cluster)
            mailbox.post { if !plots.isEmpty { self.page.show(plots: plots, of: cluster) } }
        }
    }

    private func refresh() {
        guard page.isWatched || sampler.isDue(at: loop.now) else { return scheduleRefresh() }
        let (clusterObserver, memberHTTP, agents, mailbox, memory) = (observer, memberHTTP, agents, loop.mailbox, memory)
        Task {
            async let counts = MetricsSampler.scrape(clusterObserver.file.inventory.hosts, memberHTTP)
            async let more = OperationActivity.fetch(agents, clusterObserver.file.inventory)
            var memory = memory
            let report = try? await clusterObserver.observe(memberHTTP, agents, &memory)
            let seen = Sample(report: report, counts: await counts, memory: memory, more: await more)
            mailbox.post { self.publish(seen) }
        }
    }

    private func scheduleRefresh() { loop.schedule(after: Self.watchedInterval) { [self] in refresh() } }

    private func publish(_ seen: Sample) {
        defer { scheduleRefresh() }
        memory = seen.memory
        let (now, cluster) = (Int64(Clock.wall() / 1_000_000_000), observer.file.inventory.name)
        let (members, point) = sampler.record(seen.counts, at: loop.now, time: now)
        if let point { page.add(point, to: cluster) }
        guard let report = seen.report else { return }
        var document = StatusPageModel(report, source: source)
        document.rates = members
        document.setPrefixes(from: seen.counts, isAnonymous: isAnonymous)
        document.operation = seen.more.operation
        document.audit = seen.more.audit
        page.show([document])
    }
}

/// What agents know beyond `covey status`: the current operation and the latest ones.
struct OperationActivity: Sendable {
    var operation: AgentPB.Operation?
    /// The latest audit records, oldest first.
    var audit: [JSONValue] = []

    /// Takes the points of the host that has observed the cluster for longest.
    static func metricsHistory(_ agents: AgentClient, _ hosts: [String], _ cluster: String) async -> [ClusterRates] {
        let request = CommandRequest(PlotHistoryQuery(), header: AgentPB.StepHeader(cluster: cluster, step: PlotHistoryQuery.name))
        let all = await hosts.concurrentMap { host -> [ClusterRates] in
            // The report shows which hosts do not answer.
            let response: CommandResponse? = try? await agents.call(
                host, CommandRequest<PlotHistoryQuery>.method, request, seconds: 5, isStep: false)
            return response.map { PlotHistoryQuery.points($0.facts) } ?? []
        }
        return all.max { $0.count < $1.count } ?? []
    }

    static func fetch(_ agents: AgentClient?, _ inventory: Inventory) async -> OperationActivity {
        guard let agents else { return OperationActivity() }
        async let seen = agents.observe(inventory.hosts.map(\.name), inventory.name, retriesWhenBusy: false)
        let logs = await inventory.hosts.map(\.name).concurrentMap { host -> [JSONValue] in
            let request = AgentPB.ReadAuditRequest(cluster: inventory.name, last: UInt32(StatusPageModel.auditMax))
            // The report shows which hosts do not answer.
            let response: AgentPB.ReadAuditResponse? = try? await agents.call(host, RPC.Agent.readAudit, request, seconds: 4)
            return StatusPageModel.records(response?.data ?? [])
        }
        var more = OperationActivity()
        more.operation = await seen.values.compactMap(\.operation).max {
            ($0.epoch, $0.parsedStatus?.number ?? 0) < ($1.epoch, $1.parsedStatus?.number ?? 0)
        }
        more.audit = StatusPageModel.merged(logs)
        return more
    }
}
