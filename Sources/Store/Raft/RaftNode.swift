// The Raft state machine of one member, as a pure value that uses no clock, disk or network. The code that performs its I/O is the
// "driver".
//
// The driver's contract
// =====================
//
//     step(message)  tick()  propose(...)  readIndex(token)  transferLeader  reportUnreachable  reportGone ...
//            \          |         |
//             v         v         v
//           +-------------------------+   ready()   +--------------------------------------------------+
//           |        RaftNode         | ----------> | write hardState, snapshot, entries   (ticket)    |
//           +-------------------------+             | send messages                                    |
//             ^          ^        ^                 | apply committed entries                          |
//             |          |        |                 | serve readStates                                 |
//       persisted     applied  applyConfChange      +--------------------------------------------------+
//
// 1. Call `ready()` after each loop iteration's input, as long as `hasReady`. The proposals and messages of one iteration share
//    one append per follower and one write.
// 2. Write `snapshot`, `entries`, `hardState`, in this order within one `ready()` and in the order of the `ready()`s: a
//    hard state that survives a torn write must not name a commit index whose entries did not. When `ticket` is set,
//    sync, and call `persisted(through: ticket)` when done. Several may be in progress; one report covers all before it.
//    `messages` need not wait for the sync: the node withholds responses and vote requests until the report, while a
//    leader's appends leave at once, so that its own disk works in parallel with its followers'.
// 3. Apply `committed` in order. For an entry whose kind is not `.normal`, decode it, check it against the member list and
//    call `applyConfChange(change, at: entry.index)`: `.nothing` if the check failed. Then `applied(to:)`. Entries are
//    handed out when they are committed and in this member's synced log (see `Settings.appliesBeforeStable`). While the
//    state machine is behind, set `isApplyPaused`.
// 4. A `snapshot` in `ready` replaces the state machine: write it, install it, `persisted`, then `applied(to: its index)`.
// 5. `messages` may hold kind `.snapshot`: its metadata names the oldest useful index. The driver sends a snapshot at that
//    index or later, and reports the result with `reportSnapshot`. It should keep the later entries in the meantime.
//    Messages that cannot be delivered may be dropped; `reportUnreachable` makes the node probe that member again.
//    `updateRoom` limits the entries to what the connections take.
// 6. `compact(to:)` after the driver has made a snapshot of its own. Start again with `init(settings:seed:restart)`.
//    A driver that keeps compacted entries on its disk serves `compactedReads`, until it calls `forgetCompacted`.
//
// A single member: propose, ready (entries, ticket), sync, persisted, ready (committed): one loop iteration, no message.
//
// Rules are cited as "paper" (the extended raft paper) and by the names etcd uses.

import Primitives

package struct RaftNode: ~Copyable {
    /// The persisted state from which a node starts. With the default values, the member joins with an empty log and configuration.
    package struct InitialState: Sendable {
        package var hardState = HardState()
        /// The index and term of the newest snapshot recorded in the WAL. `entries` start right after it.
        package var snapshotIndex: LogIndex = 0
        package var snapshotTerm: Term = 0
        package var entries: [Entry] = []
        /// The last index applied to the state machine, at least `snapshotIndex`. Committed entries after it are returned for applying
        /// again.
        package var applied: LogIndex = 0
        /// The cluster configuration as of index `applied`.
        package var confState = ConfState()
        /// The newest vote and entry that this member is recorded to have acknowledged. If the log is behind it, the member is fenced.
        package var ackWatermark: AckWatermark?
        /// Set if the member was fenced when it last stopped; see `RaftNode.fencedAfter`.
        package var fencedAfter: Term?

        package init() {}
    }

    package let settings: Settings
    package var id: MemberID { settings.id }

    // Raft's persistent state (Raft paper, figure 2).
    package internal(set) var term: Term
    package internal(set) var vote: MemberID
    /// The in-memory log. Hot paths read its fields directly, as in `raft.log.committed`, because a getter on this struct would make the
    /// compiler copy the whole node first.
    package internal(set) var log: RaftLog
    package internal(set) var confState: ConfState {
        didSet { (isOnlyVoter, isLearner) = (confState.isOnlyVoter(id), confState.isLearner(id)) }
    }
    // Stored instead of computed, because it is read for every request.
    /// Whether this member is the cluster's only voter. Such a member has applied every write that it has acknowledged.
    package private(set) var isOnlyVoter: Bool
    package private(set) var isLearner: Bool

    package internal(set) var role = RaftRole.follower
    package internal(set) var leader = MemberID.none

    /// The last entry acknowledged to the leader of this term; see `AckWatermark`.
    var acknowledged: LogIndex = 0
    /// The ticket of the write that contains the latest change of term or vote.
    var hardStateTicket: WriteTicket = 0
    /// The write that commits a configuration change in a two-voter cluster. Nothing is sent or applied until it is durable (see
    /// `commitsTwoVoterChange`).
    var changeTicket: WriteTicket?
    /// Set while this member is fenced: it neither votes nor campaigns until its log has an entry with a later term than this one.
    package internal(set) var fencedAfter: Term?
    /// Prevents campaigning. The driver sets it while it is still fetching this member's ack watermark from its peers.
    package var isCampaignPaused = false
    /// Delays this member's campaigns by two election timeouts, so that it leads only if no other member can.
    package var campaignsLast = false
    /// What this member reports to its leader in heartbeat responses.
    package var report: FollowerReport?
    /// The commit index in the leader's last append. It is beyond `lastIndex` while this member lacks committed entries.
    package internal(set) var leaderCommit: LogIndex = 0
    /// A follower that lacks more bytes of entries than this gets a snapshot instead.
    package var snapshotCostBytes = Int.max

    // The election and heartbeat timers, in ticks.
    var electionElapsed = 0
    var heartbeatElapsed = 0
    var electionTimeout = 0
    /// When the leader's process has ended: the number of ticks until this member campaigns. Otherwise nil.
    var failoverTicksLeft: Int?
    var random: SeededRandom

    // The votes that this member has received as a candidate or pre-candidate.
    var votes: [(id: MemberID, granted: Bool)] = []
    /// A candidate's vote for itself, which counts only when it is durable. Its ticket is nil until it is written.
    var ownVote: (term: Term, ticket: WriteTicket?)?

    // Replication progress of each member, including this one, sorted by id. Only a leader tracks progress; other roles use just the ids.
    var peers: [Progress] = []
    var appendsDue = false
    /// Whether appends have used up a member's room since `updateRoom`. The driver should then update it again soon.
    package internal(set) var hasFilledRoom = false
    /// No further configuration change is accepted until this index is applied (docs/spec/consensus.md#membership-changes).
    package internal(set) var pendingConfIndex: LogIndex = 0
    package internal(set) var leaderTransferee = MemberID.none
    /// Proposals forwarded by other members during a leadership transfer or an election, kept for the next leader.
    var held: [Message] = []
    /// How many forwarded proposals were neither appended nor passed on.
    package internal(set) var droppedProposals: UInt64 = 0
    var uncommittedBytes = 0
    var reads = ReadIndexQueue()

    // Output that the next `ready()` returns.
    var outbox: [Message] = []
    /// Messages that must wait for a sync: those queued since the last `ready()`, and those waiting for the write with a given ticket.
    var withheldNew: [Message] = []
    var withheld: [(ticket: WriteTicket, message: Message)] = []
    var readStates: [ReadState] = []
    var compactedReads: [CompactedRead] = []
    var lastHardState: HardState
    var lastSoftState = SoftState()
    /// A snapshot that the next `ready` will return.
    var snapshotToWrite: Snapshot?
    /// The index of a received snapshot that is not installed yet. While it is set, nothing is applied and this member does not campaign.
    package internal(set) var installing: LogIndex?
    var lastTicket: WriteTicket = 0
    var isSyncRequested = false
    /// The writes in flight, oldest first, each with the index of the last entry that it makes durable.
    var writes: [(ticket: WriteTicket, lastIndex: LogIndex)] = []

    /// How many messages were ignored because they break the protocol, and why the last one was.
    package internal(set) var rejections = 0
    package internal(set) var lastRejection = MessageRejectionReason.malformed
    /// Set when a leader's log contradicts committed entries. This member then neither follows that leader nor campaigns, because the
    /// others would adopt its history.
    var hasDiverged = false

    /// While this is set, `ready()` returns no committed entries. The caller sets it when the state machine is falling behind.
    package var isApplyPaused = false

    package init(settings: Settings, seed: UInt64, restart: InitialState = InitialState()) {
        invariant(settings.id != .none, "a member needs an id")
        invariant(
            settings.heartbeatTicks > 0 && settings.electionTicks > settings.heartbeatTicks,
            "election \(settings.electionTicks) ticks, heartbeat \(settings.heartbeatTicks)")
        self.settings = settings
        random = SeededRandom(seed: seed)
        log = RaftLog(
            snapshotIndex: restart.snapshotIndex, snapshotTerm: restart.snapshotTerm, entries: restart.entries,
            committed: restart.hardState.commit, applied: max(restart.applied, restart.snapshotIndex),
            sizeStep: settings.appendBytesMax / 4)
        // After an incomplete write, the log may have entries of a term whose hard state was lost. No response from that term was
        // sent, so the member may still vote in it.
        let isTorn = restart.hardState.term < log.lastTerm
        term = isTorn ? log.lastTerm : restart.hardState.term
        vote = isTorn ? .none : restart.hardState.vote
        confState = restart.confState
        isOnlyVoter = restart.confState.isOnlyVoter(settings.id)
        isLearner = restart.confState.isLearner(settings.id)
        confState.check()
        lastHardState = restart.hardState
        peers = confState.members.map { makeProgress($0) }
        acknowledged = log.committed
        fencedAfter = restart.fencedAfter
        drawElectionTimeout()
        unfenceIfCaughtUp()
        if let watermark = restart.ackWatermark, checkWatermark(watermark), watermark.term == term {
            acknowledged = max(acknowledged, watermark.index)
        }
    }

    // MARK: - Status for the driver

    package var commitIndex: LogIndex { log.committed }
    package var appliedIndex: LogIndex { log.applied }
    package var lastIndex: LogIndex { log.lastIndex }
    package var lastTerm: Term { log.lastTerm }
    /// The first entry that is still in memory.
    package var firstIndex: LogIndex { log.firstIndex }
    package var stableIndex: LogIndex { log.stable }
    /// The size of the entries that the state machine does not have yet.
    package var waitingBytes: Int { log.waitingBytes }
    /// The size of all entries in memory.
    package var heldBytes: Int { log.heldBytes }
    /// The first index of the longest suffix of the log that takes at most `bytes`.
    package func firstIndex(holding bytes: Int) -> LogIndex { log.firstIndex(holding: bytes) }
    package var hardState: HardState { HardState(term: term, vote: vote, commit: log.committed) }
    package var softState: SoftState { SoftState(role: role, leader: leader) }
    package var isLeader: Bool { role == .leader }
    /// The term of the entry at `index`; nil if it was compacted or does not exist yet.
    package func term(at index: LogIndex) -> Term? { log.term(at: index) }
    package func entry(at index: LogIndex) -> Entry? {
        index >= log.firstIndex && index <= log.lastIndex ? log[index] : nil
    }

    /// The leader's replication progress for one member, used for learner promotion and metrics.
    package struct PeerStatus: Equatable, Sendable {
        package enum State: Equatable, Sendable { case probe, replicate, snapshot }
        package var id: MemberID
        package var match: LogIndex
        package var next: LogIndex
        package var state: State
        package var isRecentlyActive: Bool
        package var isLearner: Bool
        /// The ticks since the member's last heartbeat response, and the report in it.
        package var silentTicks: Int?
        package var report: FollowerReport?
    }

    package var peerStatus: [PeerStatus] {
        guard isLeader else { return [] }
        return peers.map { peer in
            let state: PeerStatus.State =
                switch peer.state {
                case .probe: .probe
                case .replicate: .replicate
                case .snapshot: .snapshot
                }
            return PeerStatus(
                id: peer.id, match: peer.match, next: peer.next, state: state,
                isRecentlyActive: peer.isRecentlyActive || peer.id == id, isLearner: confState.isLearner(peer.id),
                silentTicks: peer.silentTicks, report: peer.report)
        }
    }

    // MARK: - Parts

    func slot(of member: MemberID) -> Int? {
        for slot in peers.indices where peers[slot].id == member { return slot }
        return nil
    }

    func makeProgress(_ member: MemberID) -> Progress {
        Progress(
            id: member, next: log.lastIndex + 1, windowMessagesMax: settings.inflightMessagesMax,
            windowBytesMax: settings.inflightBytesMax)
    }

    mutating func drawElectionTimeout() {
        electionTimeout = settings.electionTicks + Int.random(in: 0..<settings.electionTicks, using: &random)
    }
}
