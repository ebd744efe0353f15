// Observes one running replica, and reports what it does to the checks that span the cluster.

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import Replica
import StateMachine
import Telemetry

final class ReplicaChecker {
    private let process: SimulatedProcess
    private let world: SimulatedCluster
    private let replica: Replica
    /// The view that an I/O thread would read from.
    private let view: IOThreadReadView?
    private var checkedCommit: LogIndex
    private var voterCount: Int

    init(_ process: SimulatedProcess, _ replica: Replica) {
        (self.process, world, self.replica) = (process, process.world, replica)
        view = world.plan.hasIOThreads ? replica.views.add() : nil
        (checkedCommit, voterCount) = (replica.raft.commitIndex, replica.raft.confState.voters.count)
        world.log(id, "starts at term \(replica.raft.term), log to \(replica.raft.lastIndex), applied \(replica.state.appliedIndex)")
        world.history.verifyState(replica.state, member: id)
        replica.observe { [unowned self] in if process.isAlive { handle($0) } }
        replica.applier.observer = { [unowned self] in if process.isAlive { applied($0, $1) } }
    }

    private var id: MemberID { process.host.id }

    private func handle(_ event: ReplicaEvent) {
        switch event {
        case .log(_, let message, let fields): process.log(message, fields)
        case .journal(_, let message, let fields):
            if world.isVerbose { process.log("\(message)", fields) }
            if message.id == JournalMessage.handingOver.id { world.summary.count(.handovers) }
            if replica.raft.isLeader { world.oracle.leads(replica.raft) }
        case .halted(let reason, _): process.stopped("halts: \(reason)")
        case .leadershipEstablished:
            world.leases.promotedAt = process.now
            if world.breakage == .forgetsLeases { replica.state.lessor.demote() }
        case .storeReplaced:
            world.summary.count(.installedSnapshots)
            world.history.verifyState(replica.state, member: id)
        case .membershipChanged:
            let conf = replica.raft.confState
            if replica.raft.isLeader, conf.voters.count < voterCount { world.removalIsApplied(by: id, conf) }
            voterCount = conf.voters.count
        case .effect, .closed, .removed: break
        }
    }

    private func applied(_ entry: Entry, _ result: ApplyResult?) {
        // A membership change is about to alter the quorum.
        checkCommit()
        let isFirst = world.history.recordApply(entry, hasChanges: result?.hasChanges == true, replica.state, by: id)
        if isFirst, case .leaseRevoked(let lease) = result?.effect { world.leases.ends(lease, at: process.now) }
        checkView()
        guard entry.index % 64 == 0 else { return }
        world.history.verifyState(replica.state, member: id)
        let counted = PrefixQuotas()
        counted.reload(replica.state.kv)
        if counted.quotas.map(\.used) != replica.applier.quotas.quotas.map(\.used) { world.fail("\(id) has miscounted a prefix quota") }
    }

    func checkCommit() {
        guard process.isAlive, replica.raft.commitIndex != checkedCommit else { return }
        world.oracle.commits(replica.raft, after: checkedCommit, isDurable: world.isDurable)
        checkedCommit = replica.raft.commitIndex
    }

    /// An I/O thread may read its view at any moment, so the view must be current whenever there is one.
    func checkView() {
        if replica.applier.isInsideEntry { world.summary.count(.pausesInsideEntries) }
        guard let (revision, isLinearizable) = view?.state.withLock({ $0.map { ($0.keys.revision, $0.facts.canReadLocally) } }) else {
            return
        }
        if revision != replica.state.kv.currentRevision || replica.state.kv.isWriting {
            world.fail("I/O threads of \(id) see revision \(revision), but the state is at \(replica.state.kv.currentRevision)")
        }
        if isLinearizable { checkFresh(since: world.acknowledgedIndex) }
    }

    /// Passes the read barrier, and checks the applied index. That also notices missed entries that change no key.
    func probeRead() {
        let acknowledged = world.acknowledgedIndex
        replica.reads.linearizable { [unowned self, process] in if $0 == nil, process.isAlive { checkFresh(since: acknowledged) } }
    }

    private func checkFresh(since acknowledged: LogIndex) {
        guard replica.state.appliedIndex < acknowledged else { return }
        world.fail("stale read: \(id) reads at entry \(replica.state.appliedIndex), but entry \(acknowledged) was acknowledged before")
    }
}
