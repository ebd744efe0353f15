// The leader's duties for leases: it renews them, revokes the expired ones, and replicates their remaining time.

import Linux
import Primitives
import Protobuf
import Raft
import StateMachine

package final class LeaseTimers: ReplicaPart {
    /// Returns the reply for the revocation of an expired lease, through which the access log records its keys.
    package var makeExpiryReply: () -> Reply = { .discard }
    private let proposals: Proposals
    private let leadership: Leadership
    private var isExpiryDue = false

    init(_ context: ReplicaContext, _ proposals: Proposals, _ leadership: Leadership) {
        (self.proposals, self.leadership) = (proposals, leadership)
        super.init(context)
    }

    /// Send the result to a client only after a linearizable read: this member may have been deposed, or may not have applied the grant or
    /// revocation yet.
    package func renew(_ lease: LeaseID, isCounted: Bool = true) -> Lessor.RenewalResult {
        loop.assertOwner()
        // The state machine's clock may be a heartbeat old.
        let renewal = state.lessor.renew(lease, now: max(Nanoseconds(loop.now), state.clock.now), isCounted: isCounted)
        guard case .renewed(_, let clearsCheckpoint) = renewal else { return renewal }
        invariant(leadership.isEstablished, "a lease was renewed by a member that does not lead")
        // Otherwise the next leader would restore the remaining TTL from before this renewal.
        if clearsCheckpoint { proposeCheckpoints([(lease, 0)]) }
        return renewal
    }

    /// Called when a renewal arrives whose response has to wait, so that the lease does not expire meanwhile.
    package func extend(_ lease: LeaseID) { _ = renew(lease, isCounted: false) }

    func tick() {
        isExpiryDue = true
        if settings.leaseCheckpoints, leadership.isEstablished { proposeCheckpoints(state.lessor.takeCheckpoints(now: state.clock.now)) }
    }

    /// Takes one step per loop iteration, so that revocations are not proposed faster than they are applied.
    func revokeExpired() {
        guard isExpiryDue, leadership.isEstablished else { return }
        for lease in state.lessor.takeExpired(now: state.clock.now, max: 64) {
            metrics.leasesExpired += 1
            proposals.add(LeaseRevokeRequest(id: lease.rawValue), identity: state.rootIdentity, asLeader: true, makeExpiryReply())
        }
        isExpiryDue = state.lessor.isBehind
        if isExpiryDue { loop.iterateAgain() }
    }

    private func proposeCheckpoints(_ due: [(id: LeaseID, remainingTTL: Int64)]) {
        guard !due.isEmpty else { return }
        let checkpoints = due.map { LeaseCheckpoint(id: $0.id.rawValue, remainingTTL: $0.remainingTTL) }
        proposals.add(LeaseCheckpointRequest(checkpoints: checkpoints), asLeader: true, .discard)
    }
}

extension StateMachine {
    /// The identity for the server's own requests, which passes all permission checks.
    package var rootIdentity: AuthIdentity {
        auth.isEnabled ? AuthIdentity(user: Bytes("root".utf8), authRevision: auth.revision) : .anonymous
    }
}
