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
import Replica
import StateMachine

final class SimulatedCluster {
    let seed: UInt64
    let isVerbose: Bool
    let breakage: InjectedBug?
    var random: SeededRandom
    let plan: SimulationPlan
    var oracle: RaftSafetyChecker
    private var queue = EventQueue()
    var network: SimulatedNetwork
    private(set) var hosts: [SimulatedHost] = []
    var clients: SimulatedClients
    private(set) var lockClients: [LockClient] = []
    var history = ApplyHistory()
    var leases = LeaseChecker()
    var watchers = SimulatedWatcher.all
    /// The kind of message that sets off the next fault.
    var trigger: Message.Kind?
    /// The last entry whose result a client has received. Every later read must see it.
    var acknowledgedIndex: LogIndex = 0
    private(set) var isFaulty = true
    var summary = Summary()
    /// Killed during the current event, and freed after it.
    var deadProcesses: [SimulatedProcess] = []
    /// Commit index that all members must have applied at the end.
    private var target: LogIndex = 0
    private var targetRevision: Int64 = 0
    private var isOver = false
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

    /// How often the interesting things have happened, so that a run which exercises nothing stands out.
    struct Summary {
        enum Kind: Int, CaseIterable {
            case events, operations, entries, leaderships, pausesInsideEntries, rangeReads, installedSnapshots, repairs, defragmentations,
                tornWrites, catchUpReads, locks, handovers
        }

        private(set) var counts = Kind.allCases.map { _ in 0 }

        mutating func count(_ kind: Kind, _ amount: Int = 1) { counts[kind.rawValue] += amount }
        mutating func add(_ other: Summary) { counts = zip(counts, other.counts).map(+) }
    }

    var now: Microseconds { queue.now }

    func run() -> Summary {
        note("seed \(seed): \(plan)")
        bootstrap()
        while !isOver, let event = queue.next() {
            summary.count(.events)
            event()
            while let process = deadProcesses.popLast() { process.free() }
        }
        checkEnd()
        summary.count(.operations, clients.completed)
        summary.count(.entries, Int(oracle.commitIndex))
        summary.count(.leaderships, oracle.terms)
        for host in hosts { host.crash() }
        for process in deadProcesses { process.free() }
        (queue, hosts, watchers, lockClients, deadProcesses) = (EventQueue(), [], [], [], [])
        return summary
    }

    private func bootstrap() {
        for _ in 0..<plan.voters { addHost() }
        let entries = hosts.enumerated().map { position, host in
            let change = RaftPB.ConfChange(type: .confChangeAddNode, nodeId: host.id.rawValue, context: host.record.additionContext)
            return Entry(term: 1, index: LogIndex(position + 1), kind: .confChange, data: change.encoded())
        }
        oracle = RaftSafetyChecker(founding: entries)
        for host in hosts { host.create(founders: hosts.map(\.record)) }
        for client in 0..<plan.clients { beginOperation(client) }
        repeating(plan.backgroundRequestEvery / 2...plan.backgroundRequestEvery * 2, runBackgroundRequest)
        for watcher in watchers.indices { repeating(20_000...200_000) { self.stepWatcher(watcher) } }
        lockClients = (0..<plan.lockClients).map { _ in LockClient(self) }
        for client in lockClients { client.beginTurn() }
        if let sickness = plan.sickness {
            SicknessChecker(self, sickness).start()
        } else {
            repeating(plan.faultEvery / 2...plan.faultEvery * 2) { if self.isFaulty { self.injectFault() } }
        }
        if plan.membership { repeating(50_000...400_000, operate) }
        schedule(at: plan.faultTime, heal)
    }

    /// The settings of a starting member. Time runs ten times as fast as in production, and limits are low enough to be reached.
    func makeSettings(for id: MemberID) -> ReplicaSettings {
        var settings = ReplicaSettings()
        let tick = UInt64(plan.tick * draw(90...110) * 10)
        (settings.heartbeat, settings.electionTimeout, settings.requestTimeoutBase) = (tick, 10 * tick, 50 * tick)
        (settings.readRetryInterval, settings.repairRetryInterval, settings.transferGrace) = (5 * tick, 5 * tick, 30 * tick)
        (settings.slowRequest, settings.progressInterval) = (30 * tick, UInt64(draw(2...20)) * tick)
        (settings.snapshotCount, settings.catchUpEntries) = (UInt64(plan.snapshotEvery), UInt64(plan.catchUpEntries))
        (settings.batchInterval, settings.batchLimit) = (UInt64(plan.batchEvery) * 1_000, 100)
        (settings.incrementalKeysMin, settings.keysPerStep) = (random.chance(1, in: 4) ? 2_000 : draw(1...4), draw(1...5))
        (settings.chunkWeight, settings.entryBytesMax) = (plan.chunkWeight, plan.entryBytesMax)
        if plan.sickness != nil {
            (settings.bulkBytesMin, settings.bulkWindowBytes, settings.bulkStoreBytesMax) = (500, 6_000, 30_000)
        } else if random.chance(1, in: 3) {
            (settings.bulkBytesMin, settings.bulkWindowBytes, settings.bulkStoreBytesMax) = (
                draw(30...80), draw(200...2_000), draw(3...8) * 1_000
            )
        }
        settings.watchOverflowBytes = Int(id.rawValue % 3) * 2_000
        settings.isReadReplica = true
        settings.largeStoreBytes = plan.largeStoreBytes
        settings.peerQueueBytes = plan.peerQueueBytes
        settings.snapshotOverheadBytes = plan.snapshotOverheadBytes
        settings.plantedDefect = breakage?.inReplica
        settings.raft.preVote = plan.mixedPreVote ? random.chance(1, in: 2) : plan.preVote
        (settings.raft.appendBytesMax, settings.raft.applyBytesMax) = (plan.appendBytesMax, plan.applyBytesMax)
        settings.raft.inflightMessagesMax = plan.inflightMessagesMax
        settings.raft.injectedBugs = breakage?.inRaft ?? []
        // This emulates an etcd leader in a mixed cluster, which relies on TCP not to duplicate requests.
        if plan.duplicatePercent == 0, id.rawValue % 2 == 0 { settings.raft.injectedBugs.insert(.confirmsReadsByToken) }
        return settings
    }

    @discardableResult
    func addHost() -> SimulatedHost {
        let host = SimulatedHost(id: MemberID(UInt64(hosts.count + 1)), world: self)
        hosts.append(host)
        return host
    }

    func host(_ id: MemberID) -> SimulatedHost { hosts[Int(id.rawValue) - 1] }

    // MARK: - Events

    func draw(_ range: ClosedRange<Int>) -> Int { range.lowerBound + Int(random.next() % UInt64(range.count)) }
    func schedule(at time: Microseconds, _ event: @escaping () -> Void) { queue.schedule(at: time, event) }

    private func repeating(_ interval: ClosedRange<Microseconds>, _ event: @escaping () -> Void) {
        schedule(at: now + draw(interval)) { [self] in
            event()
            repeating(interval, event)
        }
    }

    /// Runs `body` on a member's loop. Nothing happens unless the member is serving by then.
    func call(_ id: MemberID, _ body: @escaping (SimulatedProcess) -> Void) {
        guard let process = host(id).process else { return }
        process.input { if process.replica?.isStopped == false { body(process) } }
    }

    /// Unique in a run.
    func newID() -> UInt64 {
        ids += 1
        return ids
    }

    func isDurable(_ member: MemberID, _ index: LogIndex, _ term: Term) -> Bool {
        // The acknowledgement of a rolled-back member still counts; losing the entry is the reason why it is fenced.
        host(member).isRolledBack || host(member).disk.durable.holds(index, term)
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
            (host.isDiskSlow, host.isOverQuota) = (false, false)
            host.walDisk = DiskCondition()
            host.storeDisk = DiskCondition()
            host.pausedUntil = 0
            host.peerInputPausedUntil = 0
            host.start()
            host.process?.wakeSoon()
        }
        clients.beginFinal()
        repeating(50_000...50_000) { [self] in
            let problem = missingProgress()
            if let problem, now > plan.faultTime + 5_000_000 { fail("no progress: \(problem)") }
            isOver = problem == nil && now >= plan.faultTime + plan.healedTime
        }
    }

    /// What the healed cluster has not achieved yet.
    private func missingProgress() -> String? {
        guard let leader = leader?.node else { return "there is no leader" }
        if clients.finalCompleted.contains(where: { $0 < 3 }) {
            return "operations of each client after healing: \(clients.finalCompleted)"
        }
        if let granted = lockClients.map(\.grantedAt).max(), granted <= plan.faultTime { return "nobody gets the lock" }
        if target == 0 { (target, targetRevision) = (oracle.commitIndex, history.changes.last?.pair.modRevision ?? 0) }
        if let member = leader.raft.confState.members.first(where: { host($0).applied < target }) {
            return "\(member) has applied \(host(member).applied) of \(target)"
        }
        // A removed member that never learned of its removal receives no later changes.
        for watcher in watchers where watcher.stream.map({ leader.raft.confState.contains($0.process.host.id) }) ?? true {
            if let revision = watcher.firstMissing(through: targetRevision, history) { return "a watcher lacks revision \(revision)" }
        }
        return nil
    }

    private func checkEnd() {
        leases.checkEnd(leader!.node!, now: now, healedAt: plan.faultTime)
        for host in hosts { if let node = host.node, !node.applier.isInsideEntry { history.verifyState(node.state, member: host.id) } }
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
}
