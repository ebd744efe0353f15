// Knows whether this member's state is the cluster's present or its past (docs/adr/0046-sick-members.md).
//
//     unconfirmed --a linearizable read--> current --lacks committed entries--> behind --a linearizable read--> current
//          ^-------------------- start, or no leader --------------------------'

import GRPC
import Primitives
import Raft

package final class CatchUpTracker: ReplicaPart {
    package enum Stage { case unconfirmed, behind, current }

    /// A follower with more committed entries to apply than this is behind.
    private static let unappliedMax: LogIndex = 5_000
    static let refusal = GRPCStatus(.unavailable, "covey: this member is catching up with the leader; try again later")

    package private(set) var stage = Stage.unconfirmed
    /// False while the state may lack what was committed before this member started.
    package private(set) var hasBeenCurrent = false
    private let reads: Reads
    private let maintenance: StoreMaintenance
    private var isConfirming = false
    /// The compacted revision when this member was last current.
    private var knownCompaction: Int64
    private var ticksBehind = 0
    private var waiters: [(deadline: UInt64, body: (GRPCStatus?) -> Void)] = []

    init(_ context: ReplicaContext, _ reads: Reads, _ maintenance: StoreMaintenance) {
        self.reads = reads
        self.maintenance = maintenance
        knownCompaction = context.state.kv.compactedRevision
        super.init(context)
    }

    /// Runs `body` now or when this member is no longer behind; with an error if that takes longer than the request timeout.
    package func whenNotBehind(_ body: @escaping (GRPCStatus?) -> Void) {
        guard stage == .behind else { return body(nil) }
        do { try checkRoom(waiters) } catch { return body(error) }
        waiters.append((loop.now + settings.requestTimeout, body))
    }

    /// Called in each loop iteration, before entries are applied.
    func update() {
        if !hasLeader {
            enter(.unconfirmed)
        } else if lacksEntries {
            enter(.behind)
        } else if stage == .current {
            knownCompaction = state.kv.compactedRevision
        } else if !isConfirming {
            confirm()
        }
        state.kv.remembersCompactionHashes = state.settings.remembersCompactionHashes && stage != .behind
    }

    func tick() {
        for waiter in waiters.extract(where: { [now = loop.now] in $0.deadline <= now }) { waiter.body(Self.refusal) }
        guard stage == .behind else { return }
        ticksBehind += 1
        guard ticksBehind == settings.electionTicks else { return }
        report(
            "catching up with the leader", [("applied-index", "\(state.appliedIndex)"), ("leader-commit-index", "\(raft.leaderCommit)")])
    }

    private var lacksEntries: Bool {
        guard !raft.isLeader else { return false }
        return isInstalling || raft.leaderCommit > raft.lastIndex || raft.log.committed > state.appliedIndex + Self.unappliedMax
    }

    private func confirm() {
        isConfirming = true
        reads.linearizable { [unowned self] failure in
            guard failure == nil else { return isConfirming = false }
            guard state.kv.compactedRevision != knownCompaction else { return confirmed() }
            // Until a replayed compaction has freed its space, the size of the store is still that of the past.
            do { try maintenance.whenCompacted { [unowned self] in confirmed() } } catch { isConfirming = false }
        }
    }

    private func confirmed() {
        isConfirming = false
        if hasLeader, !lacksEntries { enter(.current) }
    }

    private func enter(_ next: Stage) {
        guard next != stage else { return }
        stage = next
        if next == .current { hasBeenCurrent = true }
        guard next != .behind else { return }
        if next == .current, exchange(&ticksBehind, with: 0) >= settings.electionTicks {
            report("caught up with the leader", [("applied-index", "\(state.appliedIndex)")])
        }
        for waiter in exchange(&waiters, with: []) { waiter.body(nil) }
    }
}
