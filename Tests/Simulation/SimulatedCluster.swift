// A whole cluster with its network, disks, clocks and clients, in one thread and from one seed.
//
//     |---------------- faults ----------------|------- healed -------|
//      clients work, hosts crash and pause,      all is well again: the cluster must make progress
//      links are cut, disks are slow, members
//      come and go

import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine

enum SimulationEvent {
    case tick(MemberID, Int)
    case iteration(MemberID, Int)
    case syncDone(MemberID, Int)
    case snapshotReport(MemberID, Int, MemberID, succeeded: Bool)
    case goneReport(MemberID, Int, MemberID)
    case deliver(Message)
    /// A message whose link was stalled when it was due.
    case deliverLate(Message)
    case deliverStore(Message, InMemoryStore)
    /// Runs a closure on a member, unless the member has restarted in the meantime.
    case call(MemberID, Int, (SimulatedHost) -> Void)
    case start(MemberID)
    case client(Int)
    case clientTimeout(Int, RegisterCommand)
    case backgroundRequest
    case watcher(Int)
    case fault
    case rollBack(MemberID)
    case operate
    case heal
    case settle
}

final class SimulatedCluster {
    let seed: UInt64
    let isVerbose: Bool
    let breakage: InjectedBug?
    var random: SeededRandom
    let plan: SimulationPlan
    var oracle: RaftSafetyChecker
    private var queue = EventQueue<SimulationEvent>()
    var network: SimulatedNetwork
    private(set) var hosts: [SimulatedHost] = []
    var clients: SimulatedClients
    var history = ApplyHistory()
    var leases = LeaseChecker()
    var watchers = SimulatedWatcher.all
    /// The kind of message that sets off the next fault.
    var trigger: Message.Kind?
    /// The last entry whose result a client has received. Every later read must see it.
    var acknowledgedIndex: LogIndex = 0
    private(set) var isFaulty = true
    private(set) var events = 0
    /// Commit index that all members must have applied at the end.
    private var target: LogIndex = 0
    private var targetRevision: Int64 = 0
    private var ids: UInt64 = 0

    init(seed: UInt64, isVerbose: Bool, breakage: InjectedBug?) {
        self.seed = seed
        self.isVerbose = isVerbose
        self.breakage = breakage
        random = SeededRandom(seed: seed)
        plan = SimulationPlan(&random)
        network = SimulatedNetwork(random: random.fork())
        clients = SimulatedClients(count: plan.clients, random: random.fork())
        oracle = RaftSafetyChecker(founding: [])
    }

    struct Summary {
        var events = 0
        var operations = 0
        var terms = 0
        var entries = 0

        mutating func add(_ other: Summary) {
            events += other.events
            operations += other.operations
            terms += other.terms
            entries += other.entries
        }
    }

    var now: Microseconds { queue.now }

    func run() -> Summary {
        note("seed \(seed): \(plan)")
        bootstrap()
        while let event = queue.next() {
            if queue.now > plan.faultTime + plan.healedTime { break }
            events += 1
            handle(event)
        }
        checkEnd()
        return Summary(
            events: events, operations: clients.completed, terms: oracle.terms, entries: Int(oracle.commitIndex))
    }

    private func bootstrap() {
        for _ in 0..<plan.voters { addHost() }
        let entries = hosts.enumerated().map { position, host in
            let member = MemberRecord(id: host.id, peerURLs: ["http://\(host.id):2380"])
            let change = RaftPB.ConfChange(type: .confChangeAddNode, nodeId: host.id.rawValue, context: member.additionContext)
            return Entry(term: 1, index: LogIndex(position + 1), kind: .confChange, data: change.encoded())
        }
        oracle = RaftSafetyChecker(founding: entries)
        for host in hosts { host.bootstrap(entries) }
        for host in hosts { host.start() }
        for client in 0..<plan.clients { schedule(after: 1_000 * client, .client(client)) }
        schedule(after: 10_000, .backgroundRequest)
        for watcher in watchers.indices { schedule(after: 1_000 * watcher, .watcher(watcher)) }
        schedule(after: plan.faultEvery, .fault)
        if plan.membership { schedule(after: 300_000, .operate) }
        schedule(after: plan.faultTime, .heal)
        schedule(after: plan.faultTime + plan.healedTime - 500_000, .settle)
    }

    @discardableResult
    func addHost() -> SimulatedHost {
        let host = SimulatedHost(id: MemberID(UInt64(hosts.count + 1)), world: self)
        hosts.append(host)
        return host
    }

    func host(_ id: MemberID) -> SimulatedHost { hosts[Int(id.rawValue) - 1] }

    // MARK: - Events

    func schedule(after delay: Microseconds, _ event: SimulationEvent) { queue.schedule(after: delay, event) }

    /// Runs `body` on a member after a delay. Nothing happens if the member crashes before.
    func call(_ id: MemberID, after delay: Microseconds = 0, _ body: @escaping (SimulatedHost) -> Void) {
        schedule(after: delay, .call(id, host(id).incarnation, body))
    }

    /// Unique in a run.
    func newID() -> UInt64 {
        ids += 1
        return ids
    }

    private func handle(_ event: SimulationEvent) {
        switch event {
        case .tick(let id, let life): onHost(id, life, event) { $0.tickNow() }
        case .iteration(let id, let life): onHost(id, life, event) { $0.runIteration() }
        case .syncDone(let id, let life): onHost(id, life, event) { $0.syncDone() }
        case .call(let id, let life, let body): onHost(id, life, event, body)
        case .snapshotReport(let id, let life, let member, let succeeded):
            onHost(id, life, event) { $0.report(snapshotTo: member, succeeded: succeeded) }
        case .goneReport(let id, let life, let member): onHost(id, life, event) { $0.report(gone: member) }
        case .deliver(let message):
            if let delay = network.stallDelay(of: message, now: now) { return schedule(after: delay, .deliverLate(message)) }
            deliver(message, event) { $0.receive(message) }
        case .deliverLate(let message): deliver(message, event) { $0.receive(message) }
        case .deliverStore(let message, let store): deliver(message, event) { $0.receive(message, with: store) }
        case .start(let id):
            if !host(id).isUp && !host(id).isRetired { host(id).start() }
        case .client(let client): beginOperation(client)
        case .clientTimeout(let client, let command): clientTimedOut(client, command)
        case .backgroundRequest: runBackgroundRequest()
        case .watcher(let number): stepWatcher(number)
        case .fault:
            guard isFaulty else { return }
            injectFault()
            schedule(after: Int.random(in: plan.faultEvery / 2...plan.faultEvery * 2, using: &random), .fault)
        case .rollBack(let id): rollBack(id)
        case .operate:
            operate()
            schedule(after: Int.random(in: 50_000...400_000, using: &random), .operate)
        case .heal: heal()
        case .settle:
            target = leader?.node?.raft.commitIndex ?? 0
            targetRevision = history.changes.last?.pair.modRevision ?? 0
        }
    }

    /// A paused host receives its messages when it wakes.
    private func onHost(_ id: MemberID, _ life: Int, _ event: SimulationEvent, _ act: (SimulatedHost) -> Void) {
        let host = host(id)
        guard host.isUp, host.incarnation == life else { return }
        let awakeAt = if case .deliver = event { max(host.pausedUntil, host.peerInputPausedUntil) } else { host.pausedUntil }
        if awakeAt > queue.now { return schedule(after: awakeAt - queue.now, event) }
        act(host)
    }

    private func deliver(_ message: Message, _ event: SimulationEvent, _ take: (SimulatedHost) -> Void) {
        let receiver = host(message.to)
        onHost(message.to, receiver.incarnation, event) { host in
            if isVerbose { note("\(message.from) -> \(message.to) \(describe(message))") }
            take(host)
        }
        guard message.kind == .snapshot else { return }
        schedule(after: 100, .snapshotReport(message.from, host(message.from).incarnation, message.to, succeeded: receiver.isUp))
    }

    func send(_ message: Message) {
        fireTrigger(on: message)
        let delays = network.deliveries(of: message, plan: plan)
        for delay in delays { schedule(after: delay, .deliver(message)) }
        guard delays.isEmpty else { return }
        if network.isCut(from: message.from, to: message.to), random.chance(1, in: 4) {
            host(message.from).report(unreachable: message.to)
        }
    }

    func send(_ message: Message, with store: InMemoryStore) {
        let delays = network.deliveries(of: message, plan: plan)
        for delay in delays { schedule(after: delay, .deliverStore(message, store)) }
        guard delays.isEmpty else { return }
        schedule(after: 20_000, .snapshotReport(message.from, host(message.from).incarnation, message.to, succeeded: false))
    }

    func isDurable(_ member: MemberID, _ index: LogIndex, _ term: Term) -> Bool {
        // The acknowledgement of a rolled-back member still counts; losing the entry is the reason why it is fenced.
        host(member).isRolledBack || host(member).disk.holds(index: index, term: term)
    }

    // MARK: - Member callbacks

    /// Randomly crashes the member, and returns whether it did. Called between any two of its actions.
    func maybeCrash(_ host: SimulatedHost) -> Bool {
        guard plan.crashesMidIteration, isFaulty, random.chance(1, in: 10_000) else { return false }
        crash(host)
        return true
    }

    func applied(_ index: LogIndex, _ request: UInt64, _ result: ApplyResult, _ response: Bytes, _ state: StateMachine, by member: MemberID)
    {
        let isFirst = history.recordApply(index, request, result, response, state, by: member)
        if isFirst, case .leaseRevoked(let lease) = result.effect { leases.ends(lease, at: now) }
        if case .termBegan = result.effect, host(member).node?.isEstablishedLeader ?? false { leases.promotedAt = now }
    }

    // MARK: - Final checks

    var leader: SimulatedHost? {
        hosts.filter { $0.node?.raft.isLeader ?? false }.max { $0.node!.raft.term < $1.node!.raft.term }
    }

    private func heal() {
        note("healed")
        isFaulty = false
        network.heal()
        network.isFaulty = false
        for host in hosts {
            host.isDiskSlow = false
            host.pausedUntil = 0
            host.peerInputPausedUntil = 0
            if !host.isUp && !host.isRetired { host.start() }
        }
        clients.beginFinal()
    }

    private func checkEnd() {
        guard let leader else { fail("no progress: no leader at the end") }
        guard clients.finalCompleted.allSatisfy({ $0 > 0 }) else {
            fail("no progress: operations of each client after healing: \(clients.finalCompleted)")
        }
        guard target > 0 else { fail("no progress: no leader half a second before the end") }
        for member in leader.node!.raft.confState.members where host(member).applied < target {
            fail("no progress: \(member) has applied \(host(member).applied) of \(target)")
        }
        // Skip watchers on removed members: one that never learned of its removal receives no later changes.
        for watcher in watchers where leader.node!.raft.confState.contains(watcher.host) {
            watcher.checkReceived(through: targetRevision, history)
        }
        leases.checkEnd(leader.node!.state, now: now, electionTimeout: 10 * plan.tick)
        let operations = clients.history { self.history.hasChanged($0) }
        if let pair = Linearizability.checkRevisions(operations) {
            fail("revisions go backwards:\n" + pair.map { "  \($0)" }.joined(separator: "\n"))
        }
        if let blocked = Linearizability.check(operations) {
            fail("the history is not linearizable around\n" + blocked.map { "  \($0)" }.joined(separator: "\n"))
        }
    }

    func fail(_ what: String) -> Never { FailureReporter.fail("at \(now) us: \(what)") }

    // MARK: - Logging

    func log(_ id: MemberID, _ what: @autoclosure () -> String) {
        if isVerbose { note("\(id) \(what())") }
    }

    func note(_ what: @autoclosure () -> String) {
        if isVerbose { print("[\(queue.now)] \(what())") }
    }

    private func describe(_ message: Message) -> String {
        var text = "\(message.kind) term=\(message.term) index=\(message.index) logTerm=\(message.logTerm)"
        if !message.entries.isEmpty { text += " entries=\(message.entries.map { "\($0.index)@\($0.term)" })" }
        if message.commit > 0 { text += " commit=\(message.commit)" }
        if message.reject { text += " reject hint=\(message.rejectHint)" }
        if let snapshot = message.snapshot { text += " snapshot=\(snapshot.metadata.index)@\(snapshot.metadata.term)" }
        return text
    }
}
