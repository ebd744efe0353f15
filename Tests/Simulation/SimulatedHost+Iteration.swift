// One loop iteration of a simulated member. It performs the actions of `MemberCore`, one at a time. A crash may happen between any two
// actions, and between any two entries.

import GRPC
import MVCC
import Primitives
import Protobuf
import Raft
import ReplicaCore
import StateMachine

extension SimulatedHost {
    func runIteration() {
        beginIteration()
        guard let node else { return }
        setClock()
        node.proposals.offer(to: &node.raft)
        for read in node.requestReadIndex(id: world.newID(), now: now) { read.body(nil) }
        while self.node === node, let action = node.next() {
            if world.maybeCrash(self) { return }
            perform(action, node)
        }
        guard self.node === node else { return }
        saveAckWatermark(node)
        submitBatch(force: false)
        compactSlice(node)
        if hub.hasLagging, !hub.catchUp(node.state.kv, self, budget: 20) { scheduleIteration() }
        node.state.kv.releaseView()
        startSync()
    }

    private func perform(_ action: MemberCore.Action, _ node: MemberCore) {
        switch action {
        case .persistFencing(let after): persistFence(after)
        case .leadershipChanged(let leader): follow(leader, node)
        case .accept(let snapshot): accept(snapshot, node)
        case .write(let entries, let hardState): write(entries, hardState, node)
        case .send(let messages): for message in messages { send(message, node) }
        case .sync(let ticket): sync(ticket)
        case .apply(let entries):
            // Check first, because applying a membership change alters the quorum.
            checkCommit(node)
            apply(entries, node)
        case .confirm(let responses):
            for response in responses { node.reads.confirm(response, now: now) }
            run(node.reads.takeReady(applied: world.breakage == .readsTooEarly ? .max : node.state.appliedIndex))
            for read in node.requestReadIndex(id: world.newID(), now: now) { read.body(nil) }
        }
    }

    func run(_ ready: [PendingReads.ConfirmedBatch]) {
        for group in ready { for read in group.reads { read.body(nil) } }
    }

    private func follow(_ leader: SoftState, _ node: MemberCore) {
        world.log(id, "is \(leader.role), leader \(leader.leader), term \(node.raft.term)")
        if leader.role == .leader { world.oracle.leads(node.raft) }
        _ = node.leadershipChanged(leader)
        for read in node.reads.takeInFlight() { read.body(EtcdError.leaderChanged) }
    }

    // MARK: - The log

    private func write(_ entries: [Entry], _ hardState: HardState?, _ node: MemberCore) {
        if !entries.isEmpty { world.oracle.appends(entries, on: node.raft) }
        disk.write(entries.map { .entry($0) })
        if let hardState { disk.write([.hardState(hardState)]) }
        checkCommit(node)
    }

    private func checkCommit(_ node: MemberCore) {
        guard node.raft.commitIndex != checkedCommit else { return }
        world.oracle.commits(node.raft, after: checkedCommit) { world.isDurable($0, $1, $2) }
        checkedCommit = node.raft.commitIndex
    }

    private func sync(_ ticket: WriteTicket) {
        disk.request(ticket)
        if world.plan.syncsInline, !disk.isSyncing { persisted(through: disk.sync()) }
    }

    private func startSync() {
        guard disk.needsSync else { return }
        disk.beginSync()
        var time = Int.random(in: 50...world.plan.syncMax, using: &world.random)
        if world.isFaulty && (isDiskSlow || world.random.chance(1, in: world.plan.slowSyncOneIn)) {
            time += Int.random(in: 0...300_000, using: &world.random)
        }
        world.schedule(after: time, .syncDone(id, incarnation))
    }

    func syncDone() {
        if let ticket = disk.endSync() { persisted(through: ticket) }
        scheduleIteration()
    }

    func persisted(through ticket: WriteTicket) {
        node?.raft.persisted(through: ticket)
        if let mark = marks.synced(ticket), let index = marks.keep(mark) { disk.release(upTo: index) }
    }

    private func send(_ message: Message, _ node: MemberCore) {
        guard message.to != .none, !node.state.membership.removed.contains(message.to) else { return }
        world.oracle.sends(message)
        if message.kind == .snapshot { sendStore(message) } else { world.send(message) }
    }

    // MARK: - Applying

    private func apply(_ entries: [Entry], _ node: MemberCore) {
        for entry in entries where !node.hasApplied(entry) {
            if world.maybeCrash(self) { return }
            if entry.index != applied + 1 { world.fail("\(id) applies entry \(entry.index) after \(applied)") }
            applied = entry.index
            if entry.kind == .normal { apply(entry, node) } else { applyMembership(entry, node) }
            if world.history.isKnown(applied) { world.history.verifyState(node.state, member: id) }
        }
        run(node.applied(through: entries[entries.count - 1].index))
    }

    private func apply(_ entry: Entry, _ node: MemberCore) {
        let data = entry.data ?? []
        let requestID = data.isEmpty ? 0 : (try? InternalRaftRequestView(decoding: data.rawSpan))?.requestID ?? 0
        let done = waiting.removeValue(forKey: requestID)
        // Sometimes a member builds a response although no client is waiting. This must not affect the state, and all responses must be
        // equal.
        let isAwaited = done != nil || (entry.index &+ id.rawValue) % 4 == 0
        var response: Bytes = []
        let result = node.apply(entry, data, isAwaited: isAwaited, output: &response)
        if case .halt(let reason) = result.effect { world.fail("\(id) halts: \(reason)") }
        world.applied(entry.index, requestID, result, response, node.state, by: id)
        if done != nil { world.acknowledgedIndex = max(world.acknowledgedIndex, entry.index) }
        if let done { done(result.hasFailed ? .refused : .done(response)) }
        if result.hasChanges { hub.notify(node.state.kv, self) }
        while hub.isNotifying { hub.continueNotifying(node.state.kv, self) }
        guard case .termBegan = result.effect else { return }
        node.reads.retry(&node.raft, askedBefore: .max, now: now, nextID: world.newID)
        if world.breakage == .forgetsLeases { node.state.lessor.demote() }
    }

    private func applyMembership(_ entry: Entry, _ node: MemberCore) {
        let voterCount = node.raft.confState.voters.count
        let result = node.applyMembership(entry)
        if let reason = result.halt { world.fail("\(id) halts: \(reason)") }
        if let change = result.change {
            let conf = node.raft.confState
            let what = result.failure.map { "refuses (\($0))" } ?? "applies"
            world.log(id, "\(what): \(change); voters \(conf.voters), learners \(conf.learners)")
        }
        if result.removesSelf && removedAt == nil { removedAt = entry.index }
        let conf = node.raft.confState
        if node.raft.isLeader && conf.voters.count < voterCount { world.removalIsApplied(by: id, conf) }
    }
}
