// The Lease service. Grants and revocations go through the Raft log. Renewals and TTL queries are forwarded to the leader, because only it
// tracks the remaining time. Every response follows a linearizable read (docs/spec/freshness.md).

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import RaftTransport
import Replica
import StateMachine
import Transport

package final class LeaseService {
    let member: Replica
    let forwarder: LeaderForwarder
    let longReads: LongReads
    let limiter: ClientLimiter
    private let waiters: AppliedIndexWaiters
    private let scans: Worker

    init(
        member: Replica, forwarder: LeaderForwarder, longReads: LongReads, limiter: ClientLimiter,
        waiters: AppliedIndexWaiters,
        scans: Worker
    ) {
        self.member = member
        self.forwarder = forwarder
        self.longReads = longReads
        self.limiter = limiter
        self.waiters = waiters
        self.scans = scans
    }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        methods.add("/etcdserverpb.Lease/LeaseGrant", for: .user, LeaseGrantRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try member.space.check(QuotaCost.leaseGrant)
            var request = request
            if request.id == 0 { request.id = freshLeaseID() }
            member.proposals.add(request, identity: identity, reply)
        }
        methods.add("/etcdserverpb.Lease/LeaseRevoke", for: .user, LeaseRevokeRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try state.authoriseLeaseRevoke(LeaseID(request.id), identity)
            member.proposals.add(request, identity: identity, reply)
        }
        methods.add("/etcdserverpb.Lease/LeaseTimeToLive") { [unowned self] caller, message, reply in
            member.respondingOnError(reply) { () throws(GRPCStatus) in
                let identity = try state.identify(caller)
                try state.auth.checkUser(identity)
                let request = try decodeRequest(LeaseTimeToLiveRequest.self, message)
                TimeToLiveCall(service: self, request: request, caller: caller, reply: reply).start()
            }
        }
        methods.add("/etcdserverpb.Lease/LeaseLeases", for: .user, LeaseLeasesRequest.self, freshness: .linearizable) {
            [unowned self] (identity, _, reply) throws(GRPCStatus) in
            let readable = state.auth.isRoot(identity) ? nil : try state.auth.restriction(identity, .read)
            try member.applier.betweenEntries { [unowned self] in
                let (header, listing) = (state.responseHeader, state.lessor.listing)
                list(state.lessor.count) { () throws(GRPCStatus) in
                    let leases = try listing.ids(forReaderOf: readable).map { LeaseStatus(id: $0.rawValue) }
                    return LeaseLeasesResponse(header: header, leases: leases).encoded()
                } _: { [member] in
                    member.respond(reply, $0)
                }
            }
        }
        methods.add(stream: "/etcdserverpb.Lease/LeaseKeepAlive") { [unowned self] caller, outlet in
            LeaseKeepAliveStream(self, caller, outlet)
        }
    }

    /// The largest number of leases, or of keys of a lease, that is encoded on the main thread.
    static let listedAtOnceMax = 1_000

    /// The LeaseTimeToLive response without keys; call after a linearizable read. Nil if the lease exists and the leader must be queried.
    package func timeToLive(_ id: LeaseID) -> LeaseTimeToLiveResponse? {
        guard let times = state.lessor.timeToLive(id, now: state.clock.now) else {
            return LeaseTimeToLiveResponse(header: state.responseHeader, id: id.rawValue, ttl: -1)
        }
        return times.remaining.map {
            LeaseTimeToLiveResponse(header: state.responseHeader, id: id.rawValue, ttl: $0, grantedTTL: times.granted)
        }
    }

    /// Encodes a list of `count` leases or keys. A long list is encoded on the scan thread.
    package func list(
        _ count: Int, _ make: @escaping @Sendable () throws(GRPCStatus) -> Bytes, _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void
    ) {
        guard count > Self.listedAtOnceMax else { return done(Result(catching: make)) }
        // Lists may use only half of the budget; the remainder is reserved for waiting reads.
        let bytes = min(16 * count, AppliedIndexWaiters.waitingBytesMax / 4)
        guard waiters.waitingBytes < AppliedIndexWaiters.waitingBytesMax / 2, waiters.reserve(bytes) else {
            return done(.failure(EtcdError.tooManyRequests))
        }
        scans.run(member.loop, { Result(catching: make) }) { [waiters] response in
            waiters.release(bytes)
            done(response)
        }
    }

    /// Renews a lease through the leader. The response's TTL is 0 when the lease does not exist.
    func forwardRenewal(_ id: LeaseID, ifElected: @escaping () -> Void, _ done: @escaping (Result<Int64, GRPCStatus>) -> Void) {
        forwarder.forward("/leases", body: LeaseKeepAliveRequest(id: id.rawValue).encoded(), ifElected: ifElected) { result in
            done(
                result.flatMap { reply in
                    if reply.status == 404 { return .success(0) }
                    guard reply.status == 200, let response = try? LeaseKeepAliveResponse(decoding: reply.body) else {
                        return .failure(GRPCStatus(.unavailable, reply.text))
                    }
                    return .success(response.ttl)
                })
        }
    }

    /// Renews the lease once if `identity` is allowed to. A missing lease is not reported here, but when it is next used.
    func renewIfPermitted(_ lease: LeaseID, _ identity: AuthIdentity) {
        guard lease != .none else { return }
        do throws(GRPCStatus) { try state.authoriseLeaseRenewal(lease, identity) } catch { return }
        if member.raft.isLeader { _ = member.leases.renew(lease) } else { forwardRenewal(lease, ifElected: {}) { _ in } }
    }

    /// Returns a positive id that is not in use.
    func freshLeaseID() -> Int64 {
        while true {
            let id = Int64(member.loop.randomNumber() >> 1)
            if id != 0 && !state.lessor.contains(LeaseID(id)) { return id }
        }
    }
}

/// A LeaseKeepAlive stream. Responses are sent in request order. On the leader, all queued requests share one linearizable read. For an
/// expired lease, the response waits until the lease has been revoked.
final class LeaseKeepAliveStream: StreamHandler {
    private static let waitingMax = 1 << 20
    /// How often the revocation of an expired lease is polled.
    private static let pollInterval: UInt64 = 20_000_000

    private let service: LeaseService
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var waiting: ArraySlice<LeaseID> = []
    private var hasEnded = false
    /// A read, a forwarded request or a timer is pending, and calls `resume` when it is done.
    private var isBusy = false
    private var isOver = false

    init(_ service: LeaseService, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.service = service
        self.caller = caller
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard !isOver else { return }
        do {
            let request = try LeaseKeepAliveRequest(decoding: message)
            let id = LeaseID(request.id)
            if service.member.state.auth.isEnabled {
                try service.member.state.authoriseLeaseRenewal(id, try service.member.state.identify(caller))
            }
            if waiting.isEmpty, service.member.reads.areLocal, case .renewed(let ttl, _) = service.member.leases.renew(id) {
                return respond(id, ttl)
            }
            guard waiting.count < Self.waitingMax else { throw EtcdError.tooManyRequests }
            service.member.leases.extend(id)
            waiting.append(id)
            if !isBusy { resume() }
        } catch let error as GRPCStatus { end(error) } catch { end(EtcdError.undecodableRequest("\(error)")) }
    }

    private func resume() {
        isBusy = !waiting.isEmpty
        guard !isOver, let first = waiting.first else { return hasEnded ? end(.ok) : () }
        guard service.member.raft.isLeader else { return forward(first) }
        let count = waiting.count
        if service.member.settings.plantedDefect == .renewsWithoutRead { return renewAsLeader(count) }
        service.member.reads.linearizableAcrossElections { [weak self] failure in
            if let failure { self?.end(failure) } else { self?.renewAsLeader(count) }
        }
    }

    /// Renews the first `count` waiting leases: those requested before the linearizable read began.
    private func renewAsLeader(_ count: Int) {
        invariant(isBusy && count <= waiting.count, "renewals were answered while their read was pending")
        for id in Array(waiting.prefix(count)) where !isOver {
            switch service.member.leases.renew(id) {
            case .renewed(let ttl, _): respond(id, ttl)
            case .unknown: respond(id, 0)
            case .notLeader, .expiring:
                // Poll instead of waiting for the revocation, because its proposal may be lost in a leader change.
                service.member.loop.schedule(after: Self.pollInterval) { [weak self] in self?.resume() }
                return
            }
            waiting.removeFirst()
        }
        resume()
    }

    private func forward(_ id: LeaseID) {
        service.forwardRenewal(id, ifElected: { [weak self] in self?.resume() }) { [weak self] result in
            guard let self, !isOver else { return }
            switch result {
            case .failure(let status): return end(status)
            case .success(let ttl): respond(id, ttl)
            }
            waiting.removeFirst()
            resume()
        }
    }

    private func respond(_ id: LeaseID, _ ttl: Int64) {
        _ = outlet.send { output in
            service.member.state.appendHeader(to: &output)
            output.appendWire(2, id.rawValue)
            output.appendWire(3, ttl)
        }
    }

    func halfClosed() {
        hasEnded = true
        if waiting.isEmpty { end(.ok) }
    }

    func cancelled() { isOver = true }
    func writable() {}

    private func end(_ status: GRPCStatus) {
        guard !isOver else { return }
        isOver = true
        outlet.finish(status)
    }
}
