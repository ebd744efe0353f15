// Takes requests from their callers to Raft, and keeps the callers until their entries are applied. Proposals are held until the end of the
// loop iteration, so that many share one write, or until there is a leader.
//
// Pending work takes memory, so it is bounded. Above a limit, writes wait (`WriteAdmission`) and are finally rejected as in etcd ("too many
// requests"), and a follower drops new entries until it has caught up; its leader then resends them.

import GRPC
import Linux
import Primitives
import Protobuf
import Raft
import StateMachine
import Transport

package final class Proposals: ReplicaPart {
    struct Waiter {
        var reply: Reply
        var started: UInt64
    }

    private struct Proposal {
        var kind = Entry.Kind.normal
        var data: Bytes
        /// Nil unless the proposal is wanted only while a caller waits for it.
        var waiter: UInt64?
        var started: UInt64
        /// The only term in which the proposal is valid; 0 if it is valid in any term.
        var term: Term = 0
        var isForwarded = false
    }

    private static let countMax = 50_000
    private static let unappliedMax: LogIndex = 5_000

    private let responder: Responder
    private let leadership: Leadership
    private let log: any ReplicaLog
    private var waiters: PendingProposals<Waiter>
    private var admission: WriteAdmission
    private var queue: [Proposal] = []
    private var queuedBytes = 0
    private var abandoned: [Waiter] = []
    /// Proposals that began before this time were sent to former leaders.
    private var formerLeaderCutoff: UInt64 = 0
    private var backlogLog = LogInterval(10_000_000_000)

    init(_ context: ReplicaContext, _ responder: Responder, _ leadership: Leadership, _ log: any ReplicaLog) {
        (self.responder, self.leadership, self.log) = (responder, leadership, log)
        let milliseconds = context.loop.readWallClock() / 1_000_000
        waiters = PendingProposals(ids: RequestIDGenerator(member: context.identity.member, startMilliseconds: milliseconds))
        admission = WriteAdmission(context.settings)
        super.init(context)
    }

    /// The number of callers that wait for a result.
    package var count: Int { waiters.count }

    /// The number of writes that wait for admission.
    package var delayedCount: Int { admission.waitingCount }

    // MARK: Proposing

    /// Proposes a request. The reply receives the encoded response or an error.
    /// - Parameter asLeader: the request is a decision that only the current leader can make, for example that a lease has expired. It is
    ///   dropped when the leadership changes, because the next leader may already have confirmed a renewal.
    package func add(_ request: some ProposableRequest, identity: AuthIdentity = .anonymous, asLeader: Bool = false, _ reply: Reply) {
        add(type(of: request).requestKind, request.encoded().rawSpan, identity, reply, term: asLeader ? raft.term : 0)
    }

    /// Proposes an encoded request that has already been validated.
    package func add(_ request: borrowing CheckedRequest, identity: AuthIdentity, _ reply: Reply) {
        request.withBody { add(request.kind, $0, identity, reply, term: 0) }
    }

    /// Proposes an entry that the caller encodes itself, with the given request ID.
    package func add(_ kind: Entry.Kind, _ reply: Reply, encode: (UInt64) -> Bytes) {
        // Membership changes are rare, and may be the way out of a backlog.
        guard let id = register(reply, backlog: waiters.count > 2 * Self.countMax ? .proposals : nil) else { return }
        let call = reply.client.call
        if !hasLeader, let call { responder.server?.endWithInput(call) }
        enqueue(Proposal(kind: kind, data: encode(id), waiter: call == nil ? nil : id, started: loop.now))
    }

    private func add(_ kindField: UInt32, _ body: RawSpan, _ identity: AuthIdentity, _ reply: Reply, term: Term) {
        if case .fail = Failpoint.memberPropose.hit() { return responder.respond(reply, .failure(EtcdError.timeout)) }
        // The member's own proposals do not wait, so that leases expire on time under overload.
        let canWait = if case .discard = reply { false } else { term == 0 }
        let isFull = waiters.count > Self.countMax || queuedBytes > settings.entryBytesMax
        let hasNoRoom = !canWait && raft.log.waitingBytes > settings.entryBytesMax
        guard let id = register(reply, backlog: isFull ? .proposals : hasNoRoom ? .entries : nil) else { return }
        var header = RequestHeader()
        header.id = id
        if !identity.user.isEmpty { (header.username, header.authRevision) = (ByteString(identity.user), identity.authRevision) }
        var data: Bytes = []
        data.reserveCapacity(body.byteCount + 32)
        InternalRaftRequest.append(to: &data, header: header, kindField: kindField, body: body)
        guard data.count <= settings.maxRequestBytes else {
            _ = waiters.take(id)
            return responder.respond(reply, .failure(EtcdError.requestTooLarge))
        }
        if canWait {
            // The write may wait for long, and an HTTP/1.1 client that has left looks like one that has only stopped sending.
            if !hasLeader || admission.waitingCount > 0, let call = reply.client.call { responder.server?.endWithInput(call) }
            guard !admission.isFull(forBytes: data.count) else { return refuseWaiter(id) }
            guard admission.admit(WriteAdmission.Write(id: id, data: data, started: loop.now), capacity) else { return }
        }
        enqueue(Proposal(data: data, waiter: canWait ? id : nil, started: loop.now, term: term))
    }

    /// Returns a request ID, or nil if the request was rejected.
    private func register(_ reply: Reply, backlog: WriteBacklogKind?) -> UInt64? {
        loop.assertOwner()
        if isStopped || isRemovedFromCluster {
            responder.respond(reply, .failure(EtcdError.stopped))
            return nil
        }
        if let backlog {
            refuse(reply, backlog)
            return nil
        }
        if case .discard = reply { return waiters.anonymousID() }
        return waiters.add(Waiter(reply: reply, started: loop.now), deadline: loop.now &+ settings.requestTimeout)
    }

    private func enqueue(_ proposal: Proposal) {
        invariant(!proposal.data.isEmpty, "an empty entry would mark the beginning of a term")
        queuedBytes += proposal.data.count
        queue.append(proposal)
    }

    private func enqueue(_ write: WriteAdmission.Write) {
        enqueue(Proposal(data: write.data, waiter: write.id, started: write.started, isForwarded: write.id == nil))
    }

    /// Passes the queued proposals to Raft, as far as it accepts them.
    func offer() {
        admitWaiting()
        dequeue { proposal in
            if proposal.term != 0, !raft.isLeader || raft.term != proposal.term { return true }
            if let id = proposal.waiter, endIfAbandoned(id) { return true }
            switch proposal.kind == .normal ? raft.propose(proposal.data) : raft.proposeConfChange(proposal.data, kind: proposal.kind) {
            case .appended, .forwarded, .removed: return true
            case .noLeader, .transferring, .tooMuchUncommitted: return false
            }
        }
        // Callers may propose again from their replies, so these come after the queue has been changed.
        for waiter in exchange(&abandoned, with: []) { fail(waiter, EtcdError.contextCanceled) }
    }

    /// Returns true if nobody waits for this request any more.
    private func endIfAbandoned(_ id: UInt64) -> Bool {
        guard let waiter = waiters[id] else { return true }
        guard waiter.reply.isAbandoned(on: responder.server) else { return false }
        _ = waiters.take(id)
        abandoned.append(waiter)
        return true
    }

    private func dequeue(while isTaken: (Proposal) -> Bool) {
        var count = 0
        for proposal in queue {
            guard isTaken(proposal) else { break }
            queuedBytes -= proposal.data.count
            count += 1
        }
        queue.removeFirst(count)
        invariant(queue.isEmpty == (queuedBytes == 0), "\(queue.count) queued proposals have \(queuedBytes) bytes")
    }

    // MARK: Results

    func takeWaiter(_ id: UInt64) -> Waiter? { waiters.take(id) }

    func leaderChanged() { formerLeaderCutoff = queue.first?.started ?? loop.now + 1 }

    /// Fails the proposals that were sent to former leaders, so that their callers need not wait for the whole timeout. It waits half an
    /// election timeout first, for proposals that are still in transit.
    func termBegan() {
        guard formerLeaderCutoff > 0, waiters.count > 0 else { return }
        let (cutoff, deadline) = (formerLeaderCutoff, formerLeaderCutoff - 1 + settings.requestTimeout)
        after(settings.electionTimeout / 2) { [unowned self] in
            // These were never proposed, so their callers get the error that allows a retry.
            while let write = admission.takeWaiting(if: { $0.started < cutoff }) { refuseWaiter(write.id) }
            for waiter in waiters.expire(now: deadline) { fail(waiter, EtcdError.timeoutDueToLeaderFail) }
        }
    }

    func expire() {
        // Without a leader, writes time out as they do in etcd.
        let (now, waitMax) = (loop.now, hasLeader ? settings.requestTimeout / 2 : settings.requestTimeout)
        while let write = admission.takeWaiting(if: { $0.started + waitMax <= now }) {
            if hasLeader || write.id == nil { refuseWaiter(write.id) }
        }
        dequeue { proposal in
            let isExpired = proposal.started + settings.requestTimeout <= now
            if isExpired, proposal.isForwarded { dropForwarded() }
            return isExpired
        }
        for waiter in waiters.expire(now: loop.now) { fail(waiter, leadership.timeoutReason(started: waiter.started)) }
    }

    func failAll() {
        for waiter in waiters.takeAll() { fail(waiter, EtcdError.stopped) }
        invariant(waiters.count == 0, "a closed replica accepted a proposal")
    }

    private func fail(_ waiter: Waiter, _ status: GRPCStatus) {
        metrics.proposalsFailed += 1
        responder.respond(waiter.reply, .failure(status))
    }

    // MARK: Backpressure

    /// Takes the bulk writes that must wait out of a follower's message. If the leader stopped applying, no lease could be renewed.
    func delayForwarded(_ message: inout Message) {
        // During a transfer they wait here for the next leader, because Raft keeps only a few.
        let capacity = raft.leaderTransferee == .none ? capacity : .none
        message.entries = message.entries.filter { entry in
            guard entry.kind == .normal, let data = entry.data else { return true }
            guard admission.isFull(forForwardedBytes: data.count) else { return admission.admitForwarded(data, capacity, now: loop.now) }
            dropForwarded()
            return false
        }
    }

    /// Whether bulk writes must wait for this member's WAL or store.
    var isBacklogged: Bool { capacity != .all }

    private func admitWaiting() {
        // A forwarded proposal may have been lost, so it leaves the window after an election timeout.
        admission.advanceWindow { id, since in !waiters.contains(id) || since + settings.electionTimeout <= loop.now }
        guard admission.waitingCount > 0, hasLeader else { return }
        // Other members' writes must not wait for the disks of a former leader.
        while !raft.isLeader, let write = admission.takeForwarded() { enqueue(write) }
        let capacity = capacity
        while queuedBytes < settings.bulkWindowBytes, let write = admission.next(capacity, now: loop.now) {
            if write.id.map({ waiters.contains($0) }) ?? true { enqueue(write) }
        }
    }

    private var capacity: WriteAdmission.Capacity {
        // What was admitted and is not applied yet will reach the store too.
        backlog != nil ? .none : store.waitingBytes + raft.log.waitingBytes + queuedBytes >= settings.bulkStoreBytesMax ? .smallOnly : .all
    }

    private func refuseWaiter(_ id: UInt64?) {
        guard let id else { return dropForwarded() }
        if let waiter = waiters.take(id) { refuse(waiter.reply, fullest) }
    }

    /// The protocol has no message for a refusal, so the member that forwarded the write reports a timeout.
    private func dropForwarded() {
        metrics.droppedForwardedWrites += 1
        warn(about: fullest)
    }

    private var fullest: WriteBacklogKind { backlog ?? (capacity == .smallOnly ? .store : .proposals) }

    private func refuse(_ reply: Reply, _ backlog: WriteBacklogKind) {
        metrics.refusedWrites[backlog, default: 0] += 1
        warn(about: backlog)
        responder.respond(reply, .failure(EtcdError.tooManyRequests))
    }

    private var backlog: WriteBacklogKind? {
        if log.isBacklogged { return .log }
        if store.isBacklogged { return .store }
        let isBehind = raft.log.committed > state.appliedIndex + Self.unappliedMax || raft.log.waitingBytes > settings.entryBytesMax
        return isBehind ? .entries : nil
    }

    /// Whether this follower asks its leader to pause, which spares both the entries that `shouldDrop` would drop.
    var wantsNoEntries: Bool { raft.waitingBytes > settings.entryBytesMax / 2 && raft.commitIndex > raft.appliedIndex }

    /// Whether to ignore a peer's entries for now. A follower does so only while applying can shrink its backlog: entries that are not
    /// committed may need the very entry that has arrived. The leader bounds those, by dropping forwarded proposals.
    func shouldDrop(_ message: Message) -> Bool {
        guard raft.waitingBytes > settings.entryBytesMax, !message.entries.isEmpty,
            message.kind == .propose || message.kind == .append && raft.commitIndex > raft.appliedIndex
        else { return false }
        if message.kind == .propose { metrics.droppedForwardedWrites += UInt64(message.entries.count) } else { metrics.refusedAppends += 1 }
        warn(about: store.isBacklogged ? .store : .entries)
        return true
    }

    private func warn(about backlog: WriteBacklogKind) {
        guard backlogLog.admits(at: loop.now) else { return }
        warn(
            "rejecting writes because a backlog is full",
            [
                ("backlog", backlog.rawValue), ("reason", backlog.explanation), ("proposals", "\(waiters.count)"),
                ("store-bytes", "\(store.waitingBytes)"), ("entry-bytes", "\(raft.waitingBytes)"),
                ("refused-total", "\(metrics.refusedWrites.values.reduce(0, +))"), ("dropped-total", "\(metrics.droppedForwardedWrites)"),
            ])
    }
}
