// Notices when this member cannot make progress, says why, and hands the leadership to a member that can (docs/adr/0046-sick-members.md).

import Primitives
import Raft
import Telemetry

package final class StallMonitor: ReplicaPart {
    private struct Stall {
        var cause: StallCause
        /// How long the stalled operation has taken.
        var delayTicks: Int
    }

    /// How many times as fast a successor must be. Members that are about equally slow must not take turns.
    private static let advantageMin = 4

    private let wal: WALWriter
    private let writer: StoreWriter
    private let proposals: Proposals
    private let catchUp: CatchUpTracker
    private var walDetector: DiskStallDetector
    private var storeDetector: DiskStallDetector
    private var commitDetector: CommitStallDetector
    private var stall: Stall?
    /// Whether other members have turned out to be faster during the current stall.
    private var isSlowest = false
    private var hasLoggedProblem = false
    private var ticks = 0
    private var lastHandover: (tick: Int, term: Term)?
    /// For how long after a handover this member declines to lead.
    private var restTicks = 0

    init(_ context: ReplicaContext, _ wal: WALWriter, _ writer: StoreWriter, _ proposals: Proposals, _ catchUp: CatchUpTracker) {
        self.wal = wal
        self.writer = writer
        self.proposals = proposals
        self.catchUp = catchUp
        let electionTicks = context.settings.electionTicks
        walDetector = DiskStallDetector(electionTicks: electionTicks)
        storeDetector = DiskStallDetector(electionTicks: electionTicks)
        commitDetector = CommitStallDetector(electionTicks: electionTicks, appendBytes: context.settings.raft.appendBytesMax)
        super.init(context)
    }

    /// Why this member is unhealthy: one of its disks hangs, or has cost it the leadership and is still slow.
    package var problem: StallCause? {
        guard let stall, stall.cause != .network else { return nil }
        // The last operation counts too. Otherwise a disk would seem to recover whenever it completes one.
        return isSlowest || UInt64(stall.delayTicks) * settings.heartbeat >= settings.requestTimeoutBase ? stall.cause : nil
    }

    func tick() {
        ticks += 1
        walDetector.tick(completed: wal.durable, isBusy: wal.durable < wal.requested)
        storeDetector.tick(completed: store.committedBatch, isBusy: !writer.uncommitted.isEmpty)
        if raft.isLeader { commitDetector.tick(commitSample) } else { commitDetector.reset() }

        stall = findStall()
        if stall == nil { isSlowest = false }
        if let stall, raft.isLeader, settings.plantedDefect != .leadsWhileStalled { handOver(stall) }
        logProblem()
        updateReport()
    }

    private var commitSample: CommitStallDetector.Sample {
        let (commit, last) = (raft.commitIndex, raft.lastIndex)
        let waitingBytes = min(raft.log.bytes(after: commit, through: last), settings.raft.appendBytesMax)
        return CommitStallDetector.Sample(
            commitIndex: commit, lastIndex: last, nextAppendBytes: max(waitingBytes, raft.entry(at: commit + 1)?.weight ?? 0),
            committedBytes: raft.log.bytes(after: commitDetector.startIndex, through: commit))
    }

    private func findStall() -> Stall? {
        let limit = settings.electionTicks
        if walDetector.stalledTicks >= limit { return Stall(cause: .wal, delayTicks: walDetector.delayTicks) }
        // No client waits for the store until it has a backlog.
        if storeDetector.stalledTicks >= (proposals.isBacklogged ? limit : 3 * limit) {
            return Stall(cause: .store, delayTicks: storeDetector.delayTicks)
        }
        return commitDetector.isStalled ? Stall(cause: .network, delayTicks: commitDetector.waitingTicks) : nil
    }

    private func logProblem() {
        guard (problem != nil) != hasLoggedProblem else { return }
        hasLoggedProblem.toggle()
        guard let problem else { return report("the member's disks keep up again", []) }
        journal(.warn, .stalled, [("cause", problem.rawValue), ("error", problem.explanation)])
    }

    // MARK: As a follower

    private var ticksSinceHandover: Int { lastHandover.map { ticks - $0.tick } ?? .max }

    private func updateReport() {
        var report = FollowerReport()
        report.walTicks = walDetector.recentDelayTicks
        report.storeTicks = storeDetector.recentDelayTicks
        report.isFull = proposals.wantsNoEntries
        report.declinesLeadership = ticksSinceHandover < restTicks || catchUp.stage == .behind || raft.fencedAfter != nil
        raft.report = report
        // A former leader has the longest log, so it would win the election if its successor does not.
        raft.campaignsLast = !raft.isOnlyVoter && (problem != nil || ticksSinceHandover < 5 * settings.electionTicks)
    }

    // MARK: As the leader

    private func handOver(_ stall: Stall) {
        let isRetry = lastHandover?.term == raft.term
        guard raft.leaderTransferee == .none, !isRetry || ticksSinceHandover >= 2 * settings.electionTicks,
            let successor = successor(for: stall)
        else { return }

        if !isRetry { restTicks = nextRestTicks }
        lastHandover = (ticks, raft.term)
        isSlowest = true
        metrics.handovers[stall.cause, default: 0] += 1
        journal(
            .warn, .handingOver,
            [("cause", stall.cause.rawValue), ("error", stall.cause.explanation), ("transferee-member-id", "\(successor)")])
        if stall.cause == .network { raft.abdicate(to: successor) } else { raft.transferLeader(to: successor) }
    }

    /// The rest doubles while handovers follow each other closely.
    private var nextRestTicks: Int {
        let shortest = 30 * settings.electionTicks
        return ticksSinceHandover < 4 * restTicks ? min(2 * restTicks, 128 * shortest) : shortest
    }

    private func successor(for stall: Stall) -> MemberID? {
        let faster = raft.peerStatus.filter { $0.id != identity.member && !$0.isLearner && isFaster($0, than: stall) }
        // The successor needs a majority. This member's vote and acknowledgements can be part of it only if they arrive in time.
        guard stall.cause == .store || raft.confState.hasQuorum({ id in faster.contains { $0.id == id } }) else { return nil }

        let willing = faster.filter { $0.report?.declinesLeadership != true }
        // Links cannot be compared. If two others have already handed over, all of them are probably slow.
        guard stall.cause != .network || faster.count - willing.count < 2 else { return nil }

        let isHung = stall.cause != .network && stall.delayTicks >= 3 * settings.electionTicks
        return (willing.isEmpty && isHung ? faster : willing).max { $0.match < $1.match }?.id
    }

    private func isFaster(_ peer: RaftNode.PeerStatus, than stall: Stall) -> Bool {
        guard let silentTicks = peer.silentTicks, silentTicks <= settings.electionTicks / 2, peer.state != .snapshot else { return false }
        // An etcd member reports nothing. It would not hand the leadership back, so trying it is safe. But only a report can show that a
        // late acknowledgement is the network's fault.
        guard let report = peer.report else { return stall.cause != .network }
        guard !report.isFull, max(report.walTicks, report.storeTicks) < max(settings.electionTicks, stall.delayTicks / Self.advantageMin)
        else { return false }
        switch stall.cause {
        case .wal: return report.walTicks * Self.advantageMin < stall.delayTicks
        case .store: return report.storeTicks * Self.advantageMin < stall.delayTicks
        case .network: return report.walTicks * Self.advantageMin < settings.electionTicks
        }
    }
}
