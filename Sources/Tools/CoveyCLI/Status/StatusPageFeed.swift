// Feeds the status page of `covey up` and `covey ui`: every second while the page is open, otherwise every twenty seconds for the plots.

import AgentProtocol
import Console
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

// Used on the loop's thread only, except by the task that waits for responses.
final class StatusPageFeed: @unchecked Sendable {
    struct Refusal: Error { var text: String }

    static let defaultPort = AgentInstance.first.statusPagePort
    private static let watchedInterval: UInt64 = 1_000_000_000

    private let loop: EventLoop
    private let memberHTTP: MemberHTTPClient
    private let observer: ClusterObserver
    private let reader: ClusterReader?
    private let source: String
    private let page: StatusPageServer
    private let directory: ConsoleHistoryDirectory
    private var timeline = EventTimeline()
    private var sampler: MetricsSampler
    private var memory = LastKnownStatus()
    private(set) var address = ""
    /// Whether the page opens without a link or a certificate.
    private var isAnonymous = true

    /// The result of one observation.
    private struct Sample: Sendable {
        /// Nil if the cluster does not exist. `covey status` explains it.
        var report: ClusterReport?
        var counts: [String: MemberCounters]
        var memory: LastKnownStatus
        var audit: [JSONValue]
    }

    /// `reader`: nil when the operator's identity is not on this machine.
    init(
        _ loop: EventLoop, _ memberHTTP: MemberHTTPClient, _ clusterObserver: ClusterObserver, reader: ClusterReader? = nil, source: String,
        queryHandler: ConsoleQuery.Handler? = nil
    ) {
        self.loop = loop
        self.memberHTTP = memberHTTP
        self.observer = clusterObserver
        self.reader = reader
        self.source = source
        page = StatusPageServer(loop)
        page.queryHandler = queryHandler
        directory = ConsoleHistoryDirectory(clusterObserver.directory.root + "/console")
        sampler = MetricsSampler(directory)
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
        show(directory.read(now: Int64(Clock.wall() / 1_000_000_000)))
        refresh()
        guard let agents = reader?.agents else { return }
        let mailbox = loop.mailbox
        Task {
            let history = await AgentHistory.longest(agents)
            mailbox.post { if history.count > 0 { self.show(history) } }
        }
    }

    private func show(_ history: ConsoleHistory) {
        timeline = history.timeline
        page.show(plots: history.plots)
    }

    private func refresh() {
        guard page.isWatched || sampler.isDue(at: loop.now) else { return scheduleRefresh() }
        let (clusterObserver, memberHTTP, reader, mailbox, memory) = (observer, memberHTTP, reader, loop.mailbox, memory)
        Task {
            async let counts = MetricsSampler.scrape(clusterObserver.file.inventory.hosts, memberHTTP)
            async let audit = AgentHistory.audit(reader?.agents)
            var memory = memory
            // The page keeps its last report if there is no new one.
            let report = try? await clusterObserver.observe(reader, &memory)
            let seen = Sample(report: report, counts: await counts, memory: memory, audit: await audit)
            mailbox.post { self.publish(seen) }
        }
    }

    private func scheduleRefresh() { loop.schedule(after: Self.watchedInterval) { [self] in refresh() } }

    private func publish(_ seen: Sample) {
        defer { scheduleRefresh() }
        memory = seen.memory
        let now = Int64(Clock.wall() / 1_000_000_000)
        let (members, points) = sampler.record(seen.counts, at: loop.now, time: now)
        page.add(points)
        guard let report = seen.report else { return }
        var document = StatusPageModel(report, source: source)
        document.rates = members
        document.setPrefixes(from: seen.counts, isAnonymous: isAnonymous)
        document.operation = seen.memory.operation
        document.audit = seen.audit
        document.counters = seen.counts
        directory.record(document, in: &timeline, time: now)
        document.timeline = timeline
        page.show([document])
    }
}

/// The history that agents keep. Unreachable hosts are skipped, because the report shows them.
private enum AgentHistory {
    /// The history of the host that has observed the cluster for longest.
    static func longest(_ agents: AgentPool) async -> ConsoleHistory {
        let all = await agents.hosts.concurrentMap { host -> ConsoleHistory in
            // An unreachable host has no points.
            ConsoleHistory(
                (try? await agents.document(RPC.Agent.getHistory, AgentPB.Empty(), of: host, seconds: 5, policy: .probe)) ?? .null)
        }
        return all.max { $0.count < $1.count } ?? ConsoleHistory()
    }

    /// The latest audit records, oldest first.
    static func audit(_ agents: AgentPool?) async -> [JSONValue] {
        guard let agents else { return [] }
        let request = AgentPB.ReadAuditRequest(cluster: agents.cluster, last: UInt32(StatusPageModel.auditMax))
        let logs = await agents.hosts.concurrentMap { host -> [JSONValue] in
            // An unreachable host has no records.
            let response: AgentPB.ReadAuditResponse? = try? await agents.call(
                host, RPC.Agent.readAudit, request, seconds: 4, policy: .probe)
            return StatusPageModel.records(response?.data ?? [])
        }
        return StatusPageModel.merged(logs)
    }
}
