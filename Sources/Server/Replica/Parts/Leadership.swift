// Tracks who leads and how well the peers are connected, and moves the leadership.

import GRPC
import Linux
import Primitives
import Raft
import StateMachine
import Telemetry

package final class Leadership: ReplicaPart {
    /// How many committed entries a learner may lack when it is promoted.
    private static let promotionLagMax: LogIndex = 10_000

    /// Whether this leader has applied an entry of its own term. Only then does it know what is committed, and may expire or renew leases.
    package private(set) var isEstablished = false
    /// When the current leader became known.
    package private(set) var since: UInt64 = 0
    private var wasCandidate = false
    private var hadLeader = false

    /// Whether the leader has been known for a heartbeat interval, so that the other members know it too.
    package var isSettled: Bool { hasLeader && loop.now - since >= settings.heartbeat }

    func changed(_ soft: SoftState) {
        invariant((soft.role == .leader) == raft.isLeader, "the reported role is outdated")
        let (isCandidate, term) = (soft.role == .preCandidate || soft.role == .candidate, ("term", "\(raft.term)"))
        if isCandidate, !wasCandidate { report("\(identity.member) is starting a new election at term \(raft.term)", []) }
        if soft.role != .leader {
            if isEstablished { report("stopped leading", [term]) }
            isEstablished = false
            state.lessor.demote()
        }
        if soft.leader != .none {
            since = loop.now
            metrics.leaderChanges += 1
            journal(.info, .electedLeader, [("local-member-id", "\(identity.member)"), ("leader", "\(soft.leader)"), term])
        } else if hadLeader {
            journal(.warn, .lostLeader, [term])
        }
        (wasCandidate, hadLeader) = (isCandidate, soft.leader != .none)
    }

    /// Called when an empty entry is applied. If it is of this leader's term, the leader takes over the leases.
    func termBegan(_ term: Term) {
        guard raft.isLeader, term == raft.term, !isEstablished else { return }
        invariant(state.appliedTerm == term, "a leader is established before it has applied an entry of its term")
        isEstablished = true
        state.lessor.promote(now: state.clock.now)
        emit(.leadershipEstablished)
    }

    /// The error for a request that has timed out.
    func timeoutReason(started: UInt64) -> GRPCStatus {
        if started < since, started + 2 * settings.electionTimeout > since { return EtcdError.timeoutDueToLeaderFail }
        func isConnected(_ id: MemberID) -> Bool { id == identity.member || transport?.activeSince(id) ?? .max <= started }
        let hasLostConnection = raft.isLeader ? !raft.confState.hasQuorum(isConnected) : hasLeader && !isConnected(raft.leader)
        return hasLostConnection ? EtcdError.timeoutDueToConnectionLost : EtcdError.timeout
    }

    /// How stable the connection to a member is. The strict reconfiguration check uses this.
    package func connectivity(_ id: MemberID) -> Membership.Connectivity {
        if id == identity.member { return .steady }
        guard let since = transport?.activeSince(id) else { return .disconnected }
        return loop.now &- since >= 5_000_000_000 ? .steady : .recent
    }

    /// Whether this member leads, and a learner may be promoted. etcd only requires 90 % of the log's indexes, which in an old cluster
    /// admits a learner that is hours behind.
    package func isInSync(_ learner: MemberID) -> Bool {
        let status = raft.peerStatus
        guard let own = status.first(where: { $0.id == identity.member }), let other = status.first(where: { $0.id == learner })
        else { return false }
        return Double(other.match) >= Double(own.match) * 0.9 && other.match + Self.promotionLagMax >= raft.commitIndex
    }

    /// The member that could lead instead of `leader`: this one, or else the voter that has been connected longest.
    package func successor(of leader: MemberID, except other: MemberID = .none) -> MemberID? {
        let voters = raft.confState.voters.filter { $0 != leader && $0 != other }
        if voters.contains(identity.member) { return identity.member }
        return voters.compactMap { id in transport?.activeSince(id).map { (since: $0, id: id) } }.min { $0.since < $1.since }?.id
    }

    /// Starts a leadership transfer. Calls `done` with true as soon as `isDone` holds, or with false after the timeout.
    package func transfer(to target: MemberID, timeout: UInt64, until isDone: @escaping () -> Bool, _ done: @escaping (Bool) -> Void) {
        loop.assertOwner()
        raft.transferLeader(to: target)
        loop.iterateAgain()
        let deadline = loop.now + timeout
        func poll() {
            if isDone() || isStopped || loop.now >= deadline { done(isDone()) } else { loop.schedule(after: 5_000_000, poll) }
        }
        poll()
    }

    /// Transfers leadership before a planned stop, if possible. Calls `done` when there is a new leader, or after the request timeout.
    package func resign(_ done: @escaping () -> Void) {
        guard raft.isLeader, !isStopped, !isRemovedFromCluster, let target = successor(of: identity.member) else { return done() }
        report("leadership transfer starting", [("current-leader-member-id", "\(identity.member)"), ("transferee-member-id", "\(target)")])
        // Wait until the next leader has settled, so that requests can be forwarded. When the whole cluster stops, there is none.
        let isDone = { [self] in !raft.isLeader && isSettled || successor(of: identity.member) == nil }
        transfer(to: target, timeout: settings.requestTimeout, until: isDone) { _ in done() }
    }
}
