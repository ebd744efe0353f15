// Checks leases from their holders' point of view. After "granted" or "renewed for 2 seconds", the lease and its keys must exist
// for 2 seconds from the moment of the request. Once nobody renews the lease, it must expire. A renewal must not deny a
// lease that exists, or confirm one that had ended before the request.

import MVCC
import Primitives
import Protobuf
import Raft
import Replica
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
    var isAuthUsed = false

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

    /// The leader extends the lease when a request arrives. The client has no guarantee yet, but the expiry is delayed.
    mutating func extended(_ id: LeaseID, now: Microseconds) {
        leases[id]?.renewedAt = now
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
    func checkEnd(_ leader: Replica, now: Microseconds, healedAt: Microseconds) {
        // A revocation during a change of users or a backlog is refused, and proposed again some seconds later.
        guard !isAuthUsed, leader.metrics.refusedWrites.isEmpty else { return }
        for id in leader.state.lessor.listing.ids {
            guard let lease = leases[id] else { continue }
            let end = max(lease.renewedAt, promotedAt, healedAt) + Int(lease.ttl) * 1_000_000
            if now > end + 1_000_000 { FailureReporter.fail("lease \(id) is still there \(now - end) us after its end") }
        }
    }
}

extension SimulatedCluster {
    /// Sends a keep-alive to a member. The leader serves it, and other members forward it.
    func renew(_ lease: LeaseID, on server: SimulatedProcess) {
        let asked = now
        leases.extended(lease, now: now)
        let stream = SimulatedStream(server, RPC.Lease.leaseKeepAlive) { [self] (_, response: LeaseKeepAliveResponse) in
            if response.ttl > 0 { leases.renewed(lease, ttl: response.ttl, since: asked, now: now) } else { leases.denied(lease, now: now) }
        }
        stream.write(LeaseKeepAliveRequest(id: lease.rawValue), isLast: true)
    }

    /// The keys of a lease must be those at the revision of the response.
    func listKeys(_ lease: LeaseID, on server: SimulatedProcess) {
        let request = LeaseTimeToLiveRequest(id: lease.rawValue, keys: true)
        server.call(RPC.Lease.leaseTimeToLive, request) { [self] (response: LeaseTimeToLiveResponse) in
            guard response.ttl >= 0 else { return response.grantedTTL == 0 ? leases.denied(lease, now: now) : () }
            let expected = history.pairs(at: response.header!.revision) { $0.lease == lease.rawValue }.map(\.key)
            if response.keys != expected { fail("\(server.host.id) lists the keys \(response.keys) of lease \(lease), not \(expected)") }
        }
    }
}
