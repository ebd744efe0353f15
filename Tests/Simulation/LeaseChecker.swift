// Checks leases from their holders' point of view. After "granted" or "renewed for 2 seconds", the lease and its keys must exist
// for 2 seconds from the moment of the request. Once nobody renews the lease, it must expire. A renewal must not deny a
// lease that exists, or confirm one that had ended before the request.

import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine

struct LeaseChecker {
    private struct Lease {
        var ttl: Int64
        /// The lease is guaranteed to last at least until this time.
        var guaranteedUntil: Microseconds
        /// When a leader last extended the lease.
        var renewedAt: Microseconds
        var isRevoked = false
        /// Until this time its holder renews the lease.
        var keptUntil: Microseconds = 0
    }

    private var leases: [LeaseID: Lease] = [:]
    private var endedAt: [LeaseID: Microseconds] = [:]
    /// In the order in which they were granted.
    private(set) var ids: [LeaseID] = []
    /// When the last leader was elected, which restarts every lease's TTL.
    var promotedAt: Microseconds = 0

    mutating func guarantee(_ id: LeaseID, ttl: Int64, since asked: Microseconds, now: Microseconds) {
        let until = asked + Int(ttl) * 1_000_000
        guard var lease = leases[id] else {
            leases[id] = Lease(ttl: ttl, guaranteedUntil: until, renewedAt: now)
            return ids.append(id)
        }
        lease.guaranteedUntil = max(lease.guaranteedUntil, until)
        lease.renewedAt = now
        leases[id] = lease
    }

    mutating func renewed(_ id: LeaseID, ttl: Int64, since asked: Microseconds, now: Microseconds) {
        if let end = endedAt[id], end < asked { FailureReporter.fail("at \(now) us: lease \(id) is renewed, but was revoked at \(end) us") }
        guarantee(id, ttl: ttl, since: asked, now: now)
    }

    /// The leader extended the lease when the request arrived. The client has no guarantee yet, but the expiry is delayed.
    mutating func extended(_ id: LeaseID, _ result: Lessor.RenewalResult, now: Microseconds) {
        if case .renewed = result { leases[id]?.renewedAt = now }
    }

    /// A renewal of a lease whose grant was acknowledged has returned TTL 0.
    func denied(_ id: LeaseID, now: Microseconds) {
        if endedAt[id] == nil { FailureReporter.fail("at \(now) us: lease \(id) is reported as expired, but it exists") }
    }

    mutating func keep(_ id: LeaseID, until end: Microseconds) { leases[id]?.keptUntil = end }

    /// The leases whose holders still exist.
    func kept(at now: Microseconds) -> [LeaseID] { ids.filter { leases[$0]!.keptUntil > now } }

    /// The holder gives the lease up.
    mutating func revoke(_ id: LeaseID) { leases[id]?.isRevoked = true }

    /// The lease has ended, with its keys.
    mutating func ends(_ id: LeaseID, at now: Microseconds) {
        ids.removeAll { $0 == id }
        endedAt[id] = now
        guard let lease = leases.removeValue(forKey: id), !lease.isRevoked, now < lease.guaranteedUntil else { return }
        FailureReporter.fail("at \(now) us: lease \(id) ends \(lease.guaranteedUntil - now) us too early")
    }

    /// Checks the leader's leases after a time without faults.
    func checkEnd(_ state: StateMachine, now: Microseconds, electionTimeout: Microseconds) {
        // A revocation during a change of users is refused, and proposed again some seconds later.
        guard !state.auth.isEnabled else { return }
        for id in state.lessor.listing.ids {
            guard let lease = leases[id] else { continue }
            let end = max(lease.renewedAt, promotedAt) + Int(lease.ttl) * 1_000_000 + electionTimeout
            if now > end + 1_000_000 { FailureReporter.fail("lease \(id) is still there \(now - end) us after its end") }
        }
    }
}

extension SimulatedCluster {
    /// Sends a keep-alive to a member. The leader serves it, and other members forward it.
    func renew(_ lease: LeaseID, on host: SimulatedHost, asked: Microseconds, hops: Int = 0) {
        guard let node = host.node else { return }
        guard node.raft.isLeader else {
            guard hops < 3, node.raft.leader != .none, !network.isCut(from: host.id, to: node.raft.leader) else { return }
            return call(node.raft.leader, after: Int.random(in: 50...plan.delayMax, using: &random)) { [unowned self] leader in
                renew(lease, on: leader, asked: asked, hops: hops + 1)
            }
        }
        leases.extended(lease, node.renew(lease, now: Nanoseconds(host.now), isCounted: false), now: now)
        let respond = { [unowned self] in
            switch node.renew(lease, now: Nanoseconds(host.now)) {
            case .renewed(let ttl, _): leases.renewed(lease, ttl: ttl, since: asked, now: now)
            case .unknown: leases.denied(lease, now: now)
            case .notLeader, .expiring: break
            }
        }
        if breakage == .renewsWithoutRead { respond() } else { host.read { if $0 == nil { respond() } } }
    }
}
