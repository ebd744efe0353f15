// A member without its disk, network and clock: Raft, the state machine, and the code that connects them. Its driver is either the server,
// with threads and sockets, or the simulator, with simulated time and faults. Both run this same code.
//
//     propose, step, tick, read          the input since the last loop iteration
//              |
//              v
//          next() -> Action              the driver performs each before it takes the next one; it may crash between any two
//              |
//              v
//     apply(entry) -> response, effect   and `applied(through:)` after the last one, which returns the reads that may run now
//     takeBatch -> batchCommitted        what was applied reaches the store in batches, always behind the log
//
// The driver does the rest: it syncs the disk, responds to clients, logs and records metrics.
//
// This is a class because it is used re-entrantly: Raft accepts entries from peers while a long entry is being applied.

import GRPC
import MVCC
import Primitives
import Raft
import StateMachine

package final class MemberCore {
    /// The actions of a loop iteration, in the order in which they happen.
    package enum Action {
        /// The term after which this member is fenced (it neither votes nor campaigns); nil if it is not fenced. Must be stored before
        /// anything else is written.
        case persistFencing(Term?)
        /// Call `leadershipChanged`.
        case leadershipChanged(SoftState)
        /// The log continues from this snapshot, whose store was received with it: record it in the WAL, and `install` the store.
        case accept(Snapshot)
        /// Append the entries to the WAL, then the hard state. In this order, even a torn write cannot leave a commit index beyond the log.
        case write([Entry], HardState?)
        /// Send these without waiting for the next sync. The leader's disk works in parallel with those of its followers.
        case send([Message])
        /// Sync the log, and then call `raft.persisted(through:)`.
        case sync(WriteTicket)
        case apply([Entry])
        /// These reads can be served when this index is applied.
        case confirm([ReadState])
    }

    private enum Stage: UInt8 { case gather, fencing, leader, snapshot, write, send, sync, apply, reads }

    package var raft: RaftNode
    package private(set) var state: StateMachine
    package var proposals = ProposalQueue()
    package var reads = PendingReads()
    package var batches: StoreCommitTracker
    /// Whether this leader has applied an entry of its own term. Only then does it know what is committed, and may expire or renew leases.
    package private(set) var isEstablishedLeader = false

    private var stage = Stage.gather
    private var work = Ready()
    private var fencedAfter: Term?

    /// `fencedAfter`: the term that was stored on the disk.
    package init(_ raft: consuming RaftNode, _ state: StateMachine, fencedAfter: Term?) {
        self.raft = raft
        self.state = state
        self.fencedAfter = fencedAfter
        batches = StoreCommitTracker(storedIndex: state.appliedIndex)
        state.raftTerm = self.raft.term
    }

    // MARK: The loop iteration

    /// Returns what has to be done next; nil when there is nothing left.
    package func next() -> Action? {
        while true {
            switch stage {
            case .gather:
                guard raft.hasReady else { return nil }
                work = raft.ready()
                stage = .fencing
            case .fencing:
                stage = .leader
                if raft.fencedAfter != fencedAfter {
                    fencedAfter = raft.fencedAfter
                    return .persistFencing(fencedAfter)
                }
            case .leader:
                stage = .snapshot
                if let leader = work.softState { return .leadershipChanged(leader) }
            case .snapshot:
                stage = .write
                if let snapshot = work.snapshot { return .accept(snapshot) }
            case .write:
                stage = .send
                if !work.entries.isEmpty || work.hardState != nil { return .write(work.entries, work.hardState) }
            case .send:
                stage = .sync
                if !work.messages.isEmpty { return .send(work.messages) }
            case .sync:
                stage = .apply
                if let ticket = work.ticket { return .sync(ticket) }
            case .apply:
                stage = .reads
                if !work.committed.isEmpty { return .apply(work.committed) }
            case .reads:
                stage = .gather
                let confirmed = work.readStates
                // Releases the memory of everything that was returned.
                work = Ready()
                if !confirmed.isEmpty { return .confirm(confirmed) }
            }
        }
    }

    // MARK: Leadership

    /// Returns true when this member has just stopped leading.
    package func leadershipChanged(_ now: SoftState) -> Bool {
        state.raftTerm = raft.term
        guard now.role != .leader else { return false }
        let hasStopped = isEstablishedLeader
        isEstablishedLeader = false
        state.lessor.demote()
        return hasStopped
    }

    /// Whether linearizable reads need no ReadIndex round. That holds for a sole voter, which applies every write before acknowledging it,
    /// unless a membership change is pending: a newly added voter could acknowledge writes before this member applies them.
    package var canReadLocally: Bool { isEstablishedLeader && raft.isOnlyVoter && raft.pendingConfIndex <= raft.log.applied }

    /// Sends a ReadIndex request for the waiting reads. Returns the reads that can run at once without one.
    package func requestReadIndex(id: @autoclosure () -> UInt64, now: UInt64) -> [PendingReads.Read] {
        guard reads.mayRequest else { return [] }
        if canReadLocally { return reads.takeWaiting() }
        if raft.leader != .none { reads.requestIndex(&raft, id: id(), now: now) }
        return []
    }

    /// Renews a lease. Send the result to a client only after a linearizable read: this member may have been deposed, or may not have
    /// applied the grant or revocation yet. `now` is passed in because the state machine's clock may be a heartbeat old.
    package func renew(_ lease: LeaseID, now: Nanoseconds, isCounted: Bool = true) -> Lessor.RenewalResult {
        state.lessor.renew(lease, now: max(now, state.clock.now), isCounted: isCounted)
    }

    /// The leases to revoke now. The proposals are only valid during this leadership; see `ProposalQueue`.
    package func takeExpiredLeases(max: Int) -> [LeaseID] {
        isEstablishedLeader ? state.lessor.takeExpired(now: state.clock.now, max: max) : []
    }

    // MARK: Applying

    /// Whether the state already contains this entry. At startup the store can be ahead of Raft's applied index.
    package func hasApplied(_ entry: Entry) -> Bool { entry.index <= state.appliedIndex }

    /// Applies a normal entry. `isAwaited`: a client of this member waits for the response, which is appended to `output`.
    package func apply(_ entry: Entry, _ data: Bytes, isAwaited: Bool, output: inout Bytes) -> ApplyResult {
        let applied = state.apply(
            index: entry.index, term: entry.term, data: data.rawSpan, isAwaited: isAwaited, output: &output)
        if case .termBegan = applied.effect { termBegan(entry.term) }
        return applied
    }

    /// Called when an empty entry is applied. If it is of this leader's term, the leader becomes established and takes over the leases.
    private func termBegan(_ term: Term) {
        guard raft.isLeader, term == raft.term, !isEstablishedLeader else { return }
        isEstablishedLeader = true
        state.lessor.promote(now: state.clock.now)
    }

    /// Applies a membership change to both the member list and Raft's configuration.
    package func applyMembership(_ entry: Entry) -> AppliedMembershipChange {
        let data = entry.data ?? []
        let applied = state.applyMembershipChange(index: entry.index, term: entry.term, data: data.rawSpan)
        if applied.halt != nil { return applied }
        let kind = ConfChange.Kind(rawValue: UInt8(clamping: applied.kind)) ?? .updateNode
        let conf = raft.applyConfChange(applied.node == .none ? .nothing : ConfChange(kind, applied.node), at: entry.index)
        state.recordConfState(
            voters: conf.voters, learners: conf.learners, votersOutgoing: conf.votersOutgoing,
            learnersNext: conf.learnersNext, autoLeave: conf.autoLeave)
        return applied
    }

    /// Called when all entries up to this one are applied. Returns the reads that have waited for that.
    package func applied(through index: LogIndex) -> [PendingReads.ConfirmedBatch] {
        if raft.appliedIndex < index { raft.applied(to: index) }
        return reads.takeReady(applied: state.appliedIndex)
    }

    // MARK: Snapshots of other members

    /// `restored`: the state of a store that arrived with a snapshot. It replaces the current state.
    package func install(_ restored: StateMachine, _ snapshot: Snapshot) throws(SnapshotMembershipError) {
        let metadata = snapshot.metadata
        try restored.adopt(snapshotDocument: snapshot.data, index: metadata.index, term: metadata.term)
        restored.kv.operations = state.kv.operations
        restored.clock = state.clock
        restored.raftTerm = raft.term
        state = restored
        batches.restart(storedIndex: metadata.index)
        raft.applied(to: metadata.index)
    }
}
