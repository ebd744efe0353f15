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

    static let usualPort = HostPage.browserPort
    private static let watchedInterval: UInt64 = 1_000_000_000

    private let loop: EventLoop
    private let gateway: Gateway
    private let look: ClusterLook
    private let agents: Agents?
    private let source: String
    private let page: PageServer
    private let file: PaceFile
    private var paces: PaceKeeper
    private var memory = StatusMemory()
    private(set) var address = ""
    /// Whether the page opens without a link or a certificate.
    private var isAnonymous = true

    /// The result of one look at the cluster.
    private struct Seen: Sendable {
        /// Nil when there is nothing to look at because the ledger is missing. `covey status` explains it.
        var report: ClusterReport?
        var counts: [String: MemberCounts]
        var memory: StatusMemory
        var more: MoreOfFleet
    }

    /// `agents`: nil when the operator's identity is not on this machine.
    init(_ loop: EventLoop, _ gateway: Gateway, _ look: ClusterLook, agents: Agents? = nil, source: String) {
        self.loop = loop
        self.gateway = gateway
        self.look = look
        self.agents = agents
        self.source = source
        page = PageServer(loop)
        file = PaceFile(look.folder.root + "/pace")
        paces = PaceKeeper(file)
    }

    /// `place`: empty for the usual port. If that is taken, a free one is used, because two clusters may run on one machine.
    func listen(_ place: String, _ rule: PageGate.Rule) throws(Refusal) {
        if case .thisMachine = rule { isAnonymous = true } else { isAnonymous = false }
        let places = place.isEmpty ? ["127.0.0.1:\(Self.usualPort)", "127.0.0.1:0"] : [place]
        for place in places {
            do throws(SystemError) {
                guard let found = try SocketAddress.listening(at: place), AddressText.isLoopback(found.host) else { break }
                address = try page.listen(found, rule).address(found.host)
                return
            } catch { if place == places.last { throw Refusal(text: "\(error)") } }
        }
        throw Refusal(text: "expected a loopback ADDRESS:PORT, such as 127.0.0.1:\(Self.usualPort)")
    }

    func begin() {
        let now = Int64(Clock.wall() / 1_000_000_000)
        let cluster = look.file.inventory.name
        page.show(plots: file.read(now: now), of: cluster)
        turn()
        guard let agents else { return }
        let (hosts, mailbox) = (look.file.inventory.hosts.map(\.name), loop.mailbox)
        Task {
            let told = await MoreOfFleet.lastHours(agents, hosts, cluster)
            mailbox.post { if !told.isEmpty { self.page.show(plots: told, of: cluster) } }
        }
    }

    private func turn() {
        guard page.isWatched || paces.isDue(at: loop.now) else { return again() }
        let (look, gateway, agents, mailbox, memory) = (look, gateway, agents, loop.mailbox, memory)
        Task {
            async let counts = PaceKeeper.ask(look.file.inventory.hosts, gateway)
            async let more = MoreOfFleet.ask(agents, look.file.inventory)
            var memory = memory
            let report = try? await look.observe(gateway, agents, &memory)
            let seen = Seen(report: report, counts: await counts, memory: memory, more: await more)
            mailbox.post { self.saw(seen) }
        }
    }

    private func again() { loop.schedule(after: Self.watchedInterval) { [self] in turn() } }

    private func saw(_ seen: Seen) {
        defer { again() }
        memory = seen.memory
        let (now, cluster) = (Int64(Clock.wall() / 1_000_000_000), look.file.inventory.name)
        let (members, point) = paces.saw(seen.counts, at: loop.now, time: now)
        if let point { page.add(point, to: cluster) }
        guard let report = seen.report else { return }
        var document = PageDocument(report, source: source)
        document.paces = members
        document.setPrefixes(from: seen.counts, isAnonymous: isAnonymous)
        document.operation = seen.more.operation
        document.audit = seen.more.audit
        page.show([document])
    }
}

/// What agents know beyond `covey status`: the current operation and the latest ones.
struct MoreOfFleet: Sendable {
    var operation: AgentPB.Operation?
    /// The latest audit records, oldest first.
    var audit: [JSONValue] = []

    /// Takes the points of the host that has observed the cluster for longest.
    static func lastHours(_ agents: Agents, _ hosts: [String], _ cluster: String) async -> [ClusterPace] {
        let question = Ordered(LastHours(), header: AgentPB.StepHeader(cluster: cluster, step: LastHours.name))
        let all = await hosts.sideBySide { host -> [ClusterPace] in
            // The report shows which hosts do not answer.
            let answer: OrderAnswer? = try? await agents.call(host, Ordered<LastHours>.method, question, seconds: 5, isStep: false)
            return answer.map { LastHours.points($0.facts) } ?? []
        }
        return all.max { $0.count < $1.count } ?? []
    }

    static func ask(_ agents: Agents?, _ inventory: Inventory) async -> MoreOfFleet {
        guard let agents else { return MoreOfFleet() }
        async let seen = agents.observe(inventory.hosts.map(\.name), inventory.name, isPatient: false)
        let logs = await inventory.hosts.map(\.name).sideBySide { host -> [JSONValue] in
            let request = AgentPB.ReadAuditRequest(cluster: inventory.name, last: UInt32(PageDocument.auditMax))
            // The report shows which hosts do not answer.
            let answer: AgentPB.ReadAuditResponse? = try? await agents.call(host, RPC.Agent.readAudit, request, seconds: 4)
            return PageDocument.records(answer?.data ?? [])
        }
        var more = MoreOfFleet()
        more.operation = await seen.values.compactMap(\.operation).max {
            ($0.epoch, $0.parsedNews?.number ?? 0) < ($1.epoch, $1.parsedNews?.number ?? 0)
        }
        more.audit = PageDocument.merged(logs)
        return more
    }
}
