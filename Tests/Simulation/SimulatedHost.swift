// One simulated machine: the production member without its threads, driven as the server drives it, on a simulated disk.
//
//     this file    start, crash and input
//     +Iteration   the actions of one loop iteration
//     +Store       store batches, snapshot records, and snapshot transfer

import Formats
import GRPC
import MVCC
import Primitives
import Protobuf
import Raft
import ReplicaCore
import StateMachine

final class SimulatedHost {
    let id: MemberID
    unowned let world: SimulatedCluster
    private(set) var node: MemberCore?
    /// The number of starts. Events scheduled before the last restart are ignored.
    private(set) var incarnation = 0
    var disk = SimulatedDisk()
    var hub = WatchHub(seed: 1)
    var marks = WALRetention(every: 1, filesKept: 2, lastIndex: 0, indexes: [])
    var removedAt: LogIndex?
    var applied: LogIndex = 0
    var checkedCommit: LogIndex = 0
    var isInstalling = false
    private var isIterationScheduled = false

    var tick: Microseconds
    var pausedUntil: Microseconds = 0
    /// After a pause, messages from members arrive slightly later than those from clients, because a process may read its sockets
    /// in any order.
    var peerInputPausedUntil: Microseconds = 0
    var isDiskSlow = false
    var isRetired = false
    /// A random offset, because the monotonic clocks of different machines are unrelated.
    private let clockStart: UInt64

    /// The ack watermark, stored outside the disk. On a real member it may be one tick old.
    private var mark: AckWatermark?
    /// A copy of the disk from some time ago.
    private var copy: SimulatedDisk?
    private var fencedAfter: Term?
    /// The disk was rolled back to an old copy, and the member is fenced or has not restarted yet.
    private(set) var isRolledBack = false

    /// The waiting clients, by the ids of their requests.
    var waiting: [UInt64: (ProposalResult) -> Void] = [:]

    init(id: MemberID, world: SimulatedCluster) {
        self.id = id
        self.world = world
        tick = world.plan.tick * Int.random(in: 90...110, using: &world.random) / 100
        clockStart = UInt64.random(in: 100...1_000_000, using: &world.random) * 1_000_000_000
    }

    var isUp: Bool { node != nil }

    /// Nanoseconds of its monotonic clock.
    var now: UInt64 { clockStart + UInt64(world.now) * 1_000 }

    // MARK: - Lifecycle

    /// Bootstraps the log with the entries that add the initial members.
    func bootstrap(_ entries: [Entry]) {
        disk.write(entries.map { .entry($0) } + [.hardState(HardState(term: 1, commit: LogIndex(entries.count)))])
        _ = disk.sync()
    }

    func start() {
        invariant(!isUp, "started twice")
        incarnation += 1
        let state = openState()
        var restart = RaftNode.InitialState(
            mark: (disk.newestMark.index, disk.newestMark.term), hardState: disk.hardState, entries: disk.entriesBehindMark, state)
        if restart.lacksCommitted { world.fail("\(id) restarts with a log that ends before its commit index") }
        restart.ackWatermark = mark
        restart.fencedAfter = fencedAfter
        let node = MemberCore(RaftNode(settings: settings(), seed: world.random.next(), restart: restart), state, fencedAfter: fencedAfter)
        self.node = node
        // Persist the fence first, so that it survives a crash that happens right now.
        persistFence(node.raft.fencedAfter)
        applied = state.appliedIndex
        checkedCommit = node.raft.commitIndex
        marks = WALRetention(
            every: LogIndex(world.plan.snapshotEvery), filesKept: 2, lastIndex: disk.newestMark.index, indexes: [disk.newestMark.index])
        hub = WatchHub(seed: world.random.next())
        // On every second member, two changes already count as a large revision.
        if id.rawValue % 2 == 0 { hub.sliceWeight = 250 }
        isInstalling = false
        isIterationScheduled = false
        pausedUntil = 0
        peerInputPausedUntil = 0
        world.log(
            id,
            "starts at term \(node.raft.term), log \(node.raft.firstIndex)...\(node.raft.lastIndex), commit \(node.raft.commitIndex), "
                + "applied \(applied)")
        world.history.verifyState(state, member: id)
        world.schedule(after: Int.random(in: 1...tick, using: &world.random), .tick(id, incarnation))
        // Apply the committed entries now, because they determine the voters.
        runIteration()
    }

    private func settings() -> Raft.Settings {
        let plan = world.plan
        var settings = Raft.Settings(id: id)
        settings.preVote = plan.mixedPreVote ? world.random.chance(1, in: 2) : plan.preVote
        settings.appendBytesMax = plan.appendBytesMax
        settings.applyBytesMax = plan.applyBytesMax
        settings.inflightMessagesMax = plan.inflightMessagesMax
        settings.appliesBeforeStable = plan.appliesBeforeStable
        settings.injectedBugs = world.breakage?.sabotage ?? []
        // This emulates an etcd leader in a mixed cluster, which relies on TCP not to duplicate requests.
        if plan.duplicatePercent == 0, id.rawValue % 2 == 0 { settings.injectedBugs.insert(.confirmsReadsByToken) }
        return settings
    }

    func crash() {
        guard let node else { return }
        world.log(id, "crashes")
        self.node = nil
        disk.crash(using: &world.random)
        if let old = copy, world.mayRollBack(self) {
            world.log(id, "is rolled back to an old disk copy")
            disk = old
            fencedAfter = nil
            isRolledBack = true
        }
        copy = nil
        if world.breakage == .forgetsVote { disk.forgetVote() }
        if world.breakage == .losesSyncedEntry { disk.loseLastEntry() }
        if world.breakage == .losesIndex { disk.loseIndex() }
        let withoutResponse = waiting.sorted { $0.key < $1.key }
        waiting = [:]
        for (_, done) in withoutResponse { done(.lost) }
        for read in node.reads.takeAll() { read.body(EtcdError.stopped) }
    }

    func persistFence(_ after: Term?) {
        guard fencedAfter != after else { return }
        fencedAfter = after
        isRolledBack = after != nil
        world.log(id, after.map { "is fenced: it lost data that it acknowledged in term \($0)" } ?? "is no longer fenced")
    }

    func pause(using random: inout SeededRandom) {
        pause(until: world.now + Int.random(in: 10_000...600_000, using: &random))
        if random.chance(1, in: 2) { peerInputPausedUntil = pausedUntil + Int.random(in: 0...5_000, using: &random) }
    }

    func pause(until end: Microseconds) {
        pausedUntil = end
        world.log(id, "is paused until \(pausedUntil)")
        // A member is most likely to be out of date when it resumes. `read` checks the result.
        world.call(id) { $0.read { _ in } }
    }

    func drift(using random: inout SeededRandom) {
        tick = world.plan.tick * Int.random(in: 85...115, using: &random) / 100
    }

    /// Copies everything that is synced.
    func makeCopy() { copy = disk.copy() }

    func saveAckWatermark(_ node: MemberCore) { if let watermark = node.raft.ackWatermark { mark = watermark } }

    // MARK: - Input

    func tickNow() {
        guard let node else { return }
        setClock()
        node.raft.tick()
        let timeout = UInt64(12 * tick) * 1_000
        node.reads.retry(&node.raft, askedBefore: now - UInt64(5 * tick) * 1_000, now: now, nextID: world.newID)
        for read in node.reads.takeExpired(before: now - 60 * timeout) { read.body(EtcdError.timeout) }
        node.proposals.expire(before: now - 60 * timeout)
        if world.breakage == .expiresEarly { node.state.clock.now += 300 * .millisecond }
        for lease in node.takeExpiredLeases(max: 64) {
            world.log(id, "finds that lease \(lease) has expired")
            let request = LogRequest(LeaseRevokeRequest(id: lease.rawValue)).entry(id: world.newID(), identity())
            node.proposals.add(ProposalQueue.Proposal(data: request, started: now, onlyIn: node.raft.term))
        }
        world.schedule(after: tick, .tick(id, incarnation))
        scheduleIteration()
    }

    func setClock() {
        node?.state.clock = ApplyClock(now: Nanoseconds(now), unixTime: 1_700_000_000 + Int64(world.now / 1_000_000))
    }

    func receive(_ message: Message) {
        guard let node else { return }
        // As in production, a removed sender is notified of its removal and stops.
        guard !node.state.membership.removed.contains(message.from) else { return world.expel(message.from) }
        node.raft.step(message)
        if node.raft.rejections > 0 { world.fail("\(id) rejects a message of \(message.from): \(node.raft.lastRejection)") }
        scheduleIteration()
    }

    /// The identity of a caller, as a server writes it into the log.
    func identity(_ user: String = "root") -> AuthIdentity {
        guard let auth = node?.state.auth, auth.isEnabled else { return .anonymous }
        return AuthIdentity(user: Bytes(user.utf8), authRevision: auth.revision)
    }

    func submit(_ request: LogRequest, id: UInt64, as user: String = "root", _ done: @escaping (ProposalResult) -> Void) {
        waiting[id] = done
        node?.proposals.add(ProposalQueue.Proposal(data: request.entry(id: id, identity(user)), started: now))
        scheduleIteration()
    }

    /// Calls `body` when the applied state is recent enough, or with an error.
    func read(_ body: @escaping (GRPCStatus?) -> Void) {
        guard let node else { return }
        let acknowledged = world.acknowledgedIndex
        let checked = { [unowned self] (failure: GRPCStatus?) in
            if failure == nil, applied < acknowledged {
                world.fail("stale read: \(id) reads at entry \(applied), but entry \(acknowledged) was acknowledged before")
            }
            body(failure)
        }
        if node.canReadLocally { return checked(nil) }
        node.reads.add((now, checked))
        scheduleIteration()
    }

    /// Proposes a membership change, encoded as the server does it.
    func propose(_ kind: ConfChange.Kind, _ member: MemberID) {
        guard let node else { return }
        let known = node.state.membership[member]
        let newcomer = MemberRecord(id: member, peerURLs: ["http://\(member):2380"], isLearner: kind == .addLearnerNode)
        let change: Membership.Change =
            switch kind {
            case .removeNode: .remove(member)
            case .addNode where known?.isLearner ?? false: .promote(member)
            default: .add(newcomer)
            }
        let (type, context) = change.entry(isLearner: known?.isLearner ?? false)
        let entry = RaftPB.ConfChange(
            id: world.newID(), type: RaftPB.ConfChangeType(rawValue: type), nodeId: member.rawValue, context: context)
        world.log(id, "proposes: \(change)")
        node.proposals.add(ProposalQueue.Proposal(kind: .confChange, data: entry.encoded(), started: now))
        scheduleIteration()
    }

    func transfer(to member: MemberID) {
        node?.raft.transferLeader(to: member)
        scheduleIteration()
    }

    func report(snapshotTo member: MemberID, succeeded: Bool) {
        node?.raft.reportSnapshot(to: member, succeeded: succeeded)
        scheduleIteration()
    }

    func report(unreachable member: MemberID) {
        node?.raft.reportUnreachable(member)
        scheduleIteration()
    }

    func report(gone member: MemberID) {
        node?.raft.reportGone(member)
        scheduleIteration()
    }

    func scheduleIteration() {
        guard !isIterationScheduled else { return }
        isIterationScheduled = true
        let delay = world.plan.iterationDelayMax == 0 ? 0 : Int.random(in: 0...world.plan.iterationDelayMax, using: &world.random)
        world.schedule(after: delay, .iteration(id, incarnation))
    }

    func beginIteration() { isIterationScheduled = false }
}
