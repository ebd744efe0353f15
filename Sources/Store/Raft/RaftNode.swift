// One member's part in the consensus, as a pure value that turns input into work. It uses no clock, disk or network.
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
//    index or later, and reports the result with `reportSnapshot`. It must not compact beyond it in the meantime.
//    Messages that cannot be delivered may be dropped; `reportUnreachable` makes the node probe that member again.
// 6. `compact(to:)` after the driver has made a snapshot of its own. Start again with `init(settings:seed:restart)`.
//
// A single member: propose, ready (entries, ticket), sync, persisted, ready (committed): one loop iteration, no message.
//
// Rules are cited as "paper" (the extended raft paper) and by the names etcd uses.

import Primitives

package struct RaftNode: ~Copyable {
    /// What a member has after a restart. When everything is zero, the member joins with an empty log and configuration.
    package struct Restart: Sendable {
        package var hardState = HardState()
        /// The newest snapshot that the log refers to. The entries follow it.
        package var snapshotIndex: LogIndex = 0
        package var snapshotTerm: Term = 0
        package var entries: [Entry] = []
        /// The last entry in the state machine, which is not before the snapshot. Later committed entries are returned again.
        package var applied: LogIndex = 0
        /// The configuration after the entry `applied`.
        package var confState = ConfState()
        /// The ack watermark that was recorded for this member; see `AckWatermark`.
        package var ackWatermark: AckWatermark?
        /// Set if the member was fenced when it last stopped; see `RaftNode.fencedAfter`.
        package var fencedAfter: Term?

        package init() {}
    }

    package let settings: Settings
    package var id: MemberID { settings.id }

    // Durable (paper, figure 2).
    package internal(set) var term: Term
    package internal(set) var vote: MemberID
    /// Hot paths read its fields directly, as in `raft.log.committed`. A getter on this struct would make the compiler copy the whole node
    /// first.
    package internal(set) var log: RaftLog
    package internal(set) var confState: ConfState {
        didSet { (isOnlyVoter, isLearner) = (confState.isOnlyVoter(id), confState.isLearner(id)) }
    }
    // Read at each request, so it is stored instead of computed.
    /// True for a sole voter, which acknowledges nothing that it has not applied.
    package private(set) var isOnlyVoter: Bool
    package private(set) var isLearner: Bool

    package internal(set) var role = RaftRole.follower
    package internal(set) var leader = MemberID.none

    /// The last entry acknowledged to the leader of this term; see `AckWatermark`.
    var acknowledged: LogIndex = 0
    /// The batch with the newest term or vote.
    var hardStateTicket: WriteTicket = 0
    /// Until this batch is durable nothing is sent or applied; see `commitsTwoVoterChange`.
    var changeTicket: WriteTicket?
    /// Set while this member is fenced: it neither votes nor campaigns until its log has an entry with a later term than this one.
    package internal(set) var fencedAfter: Term?
    /// Prevents campaigning. The driver sets it while it is still fetching this member's ack watermark from its peers.
    package var isCampaignPaused = false

    // Clocks in ticks.
    var electionElapsed = 0
    var heartbeatElapsed = 0
    var electionTimeout = 0
    /// When the leader's process has ended: the number of ticks until this member campaigns. Otherwise nil.
    var failoverTicksLeft: Int?
    var random: SeededRandom

    // Candidates: the votes received.
    var votes: [(id: MemberID, granted: Bool)] = []
    /// A candidate's vote for itself, which counts only when it is durable. Its ticket is nil until it is written.
    var ownVote: (term: Term, ticket: WriteTicket?)?

    // Replication progress of each member, including this one, sorted by id. Only a leader tracks progress; other roles use just the ids.
    var peers: [Progress] = []
    var appendsDue = false
    /// No further configuration change is accepted until this index is applied (docs/spec/consensus.md#membership-changes).
    package internal(set) var pendingConfIndex: LogIndex = 0
    package internal(set) var leaderTransferee = MemberID.none
    /// Other members' proposals that arrived during a transfer.
    var held: [Message] = []
    var uncommittedBytes = 0
    var reads = ReadQueue()

    // Output.
    var outbox: [Message] = []
    /// Messages withheld until the next write batch is durable, and those withheld for batches already being written.
    var withheldNew: [Message] = []
    var withheld: [(ticket: WriteTicket, message: Message)] = []
    var readStates: [ReadState] = []
    var lastHardState: HardState
    var lastSoftState = SoftState()
    /// A snapshot that the next `ready` will return.
    var snapshotToWrite: Snapshot?
    /// The snapshot that the driver has to install. Until then nothing is applied, and this member does not campaign.
    package internal(set) var installing: LogIndex?
    var lastTicket: WriteTicket = 0
    /// The batches that are being written, oldest first, each with the last entry that it makes stable.
    var writes: [(ticket: WriteTicket, lastIndex: LogIndex)] = []

    /// How many messages were ignored because they break the protocol, and why the last one was.
    package internal(set) var rejections = 0
    package internal(set) var lastRejection = Rejection.malformed
    /// Set when a leader's log contradicts committed entries. This member then neither follows that leader nor campaigns, because the
    /// others would adopt its history.
    var hasDiverged = false

    /// While this is set, no committed entries are returned.
    package var isApplyPaused = false

    package init(settings: Settings, seed: UInt64, restart: Restart = Restart()) {
        invariant(settings.id != .none, "a member needs an id")
        invariant(
            settings.heartbeatTicks > 0 && settings.electionTicks > settings.heartbeatTicks,
            "election \(settings.electionTicks) ticks, heartbeat \(settings.heartbeatTicks)")
        self.settings = settings
        random = SeededRandom(seed: seed)
        log = RaftLog(
            snapshotIndex: restart.snapshotIndex, snapshotTerm: restart.snapshotTerm, entries: restart.entries,
            committed: restart.hardState.commit, applied: max(restart.applied, restart.snapshotIndex))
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
    /// Nil if the entry was compacted or does not exist yet.
    package func term(at index: LogIndex) -> Term? { log.term(at: index) }
    package func entry(at index: LogIndex) -> Entry? {
        index >= log.firstIndex && index <= log.lastIndex ? log[index] : nil
    }

    /// What a leader knows about the other members, for promotions and metrics. Empty on other members.
    package struct PeerStatus: Equatable, Sendable {
        package enum State: Equatable, Sendable { case probe, replicate, snapshot }
        package var id: MemberID
        package var match: LogIndex
        package var next: LogIndex
        package var state: State
        package var isRecentlyActive: Bool
        package var isLearner: Bool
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
                isRecentlyActive: peer.isRecentlyActive || peer.id == id, isLearner: confState.isLearner(peer.id))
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
