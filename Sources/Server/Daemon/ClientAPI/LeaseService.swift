// Leases. Grants and revocations go through the log. Renewals and queries do not: only the leader knows how much time is left, so
// it answers them, and other members forward them to it. Every response follows a linearizable read (docs/spec/freshness.md).

import GRPC
import MVCC
import Primitives
import Protobuf
import StateMachine
import Transport

extension ClientAPI {
    func addLease() {
        add("/etcdserverpb.Lease/LeaseGrant", for: .user, LeaseGrantRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try spend(QuotaCost.leaseGrant)
            var request = request
            if request.id == 0 { request.id = freshLeaseID() }
            member.propose(request, identity: identity, reply)
        }
        add("/etcdserverpb.Lease/LeaseRevoke", for: .user, LeaseRevokeRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try state.authoriseLeaseRevoke(LeaseID(request.id), identity)
            member.propose(request, identity: identity, reply)
        }
        add("/etcdserverpb.Lease/LeaseTimeToLive") { [unowned self] caller, message, reply in
            failing(reply) { () throws(GRPCStatus) in
                let identity = try identify(caller)
                try state.auth.checkUser(identity)
                let request = try decode(LeaseTimeToLiveRequest.self, message)
                TimeToLiveCall(api: self, request: request, caller: caller, reply: reply).start()
            }
        }
        add("/etcdserverpb.Lease/LeaseLeases", for: .user, LeaseLeasesRequest.self, freshness: .linearizable) {
            [unowned self] (identity, _, reply) throws(GRPCStatus) in
            let readable = try state.auth.restriction(identity, .read)
            member.betweenEntries { [unowned self] in
                let (header, listing) = (header(), state.lessor.listing)
                list(state.lessor.count) { () throws(GRPCStatus) in
                    let leases = try listing.ids(forReaderOf: readable).map { LeaseStatus(id: $0.rawValue) }
                    return LeaseLeasesResponse(header: header, leases: leases).encoded()
                } _: { [member] in
                    member.respond(reply, $0)
                }
            }
        }
        add(stream: "/etcdserverpb.Lease/LeaseKeepAlive") { [unowned self] caller, outlet in
            KeepAliveStream(self, caller, outlet)
        }
    }

    /// The largest number of leases, or of keys of a lease, that is encoded on the main thread.
    static let listedAtOnceMax = 1_000

    /// The response without the keys, after a linearizable read. Nil when the lease exists and this member is not the leader.
    func timeToLive(_ id: LeaseID) -> LeaseTimeToLiveResponse? {
        guard let times = state.lessor.timeToLive(id, now: state.clock.now) else {
            return LeaseTimeToLiveResponse(header: header(), id: id.rawValue, ttl: -1)
        }
        return times.remaining.map { LeaseTimeToLiveResponse(header: header(), id: id.rawValue, ttl: $0, grantedTTL: times.granted) }
    }

    /// Encodes a list of `count` leases or keys. A long list is encoded on the scan thread.
    func list(
        _ count: Int, _ make: @escaping @Sendable () throws(GRPCStatus) -> Bytes, _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void
    ) {
        guard count > Self.listedAtOnceMax else { return done(Result(catching: make)) }
        // Lists may use only half of the budget; the remainder is reserved for waiting reads.
        guard waitingBytes < ClientAPI.waitingBytesMax / 2 else { return done(.failure(EtcdError.tooManyRequests)) }
        let bytes = min(16 * count, ClientAPI.waitingBytesMax / 4)
        waitingBytes += bytes
        scans.run(member.loop, { Result(catching: make) }) { [tether] answer in
            tether.owner?.waitingBytes -= bytes
            done(answer)
        }
    }

    /// Renews a lease through the leader. The response's TTL is 0 when the lease does not exist.
    func forwardRenewal(_ id: LeaseID, ifElected: @escaping () -> Void, _ done: @escaping (Result<Int64, GRPCStatus>) -> Void) {
        forward("/leases", body: LeaseKeepAliveRequest(id: id.rawValue).encoded(), ifElected: ifElected) { result in
            done(
                result.flatMap { answer in
                    if answer.status == 404 { return .success(0) }
                    guard answer.status == 200, let response = try? LeaseKeepAliveResponse(decoding: answer.body) else {
                        return .failure(GRPCStatus(.unavailable, answer.text))
                    }
                    return .success(response.ttl)
                })
        }
    }

    /// Returns a positive id that is not in use.
    func freshLeaseID() -> Int64 {
        var random = SystemRandomNumberGenerator()
        while true {
            let id = Int64(random.next() >> 1)
            if id != 0 && !state.lessor.contains(LeaseID(id)) { return id }
        }
    }
}

/// Responds to each request in order. On the leader, all requests that have arrived share one linearizable read. For an expired
/// lease the response waits until the lease is really gone.
final class KeepAliveStream: ServiceStream {
    private static let waitingMax = 1 << 20
    /// How often the revocation of an expired lease is polled.
    private static let pollInterval: UInt64 = 20_000_000

    private let api: ClientAPI
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var waiting: ArraySlice<LeaseID> = []
    private var hasEnded = false
    /// A read, a forwarded request or a timer is pending, and calls `resume` when it is done.
    private var isBusy = false
    private var isOver = false

    init(_ api: ClientAPI, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.api = api
        self.caller = caller
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard !isOver else { return }
        do {
            let request = try LeaseKeepAliveRequest(decoding: message)
            let id = LeaseID(request.id)
            if api.state.auth.isEnabled { try api.state.authoriseLeaseRenewal(id, try api.identify(caller)) }
            if waiting.isEmpty, api.member.readsAtOnce, case .renewed(let ttl, _) = api.member.renew(id) { return answer(id, ttl) }
            guard waiting.count < Self.waitingMax else { throw EtcdError.tooManyRequests }
            api.member.extend(id)
            waiting.append(id)
            if !isBusy { resume() }
        } catch let error as GRPCStatus { end(error) } catch { end(EtcdError.undecodableRequest("\(error)")) }
    }

    private func resume() {
        isBusy = !waiting.isEmpty
        guard !isOver, let first = waiting.first else { return hasEnded ? end(.ok) : () }
        guard api.member.isLeader else { return forward(first) }
        let count = waiting.count
        api.member.linearizableAcrossElections { [weak self] failure in
            if let failure { self?.end(failure) } else { self?.renewAsLeader(count) }
        }
    }

    /// `count`: how many of the waiting requests had arrived before the read.
    private func renewAsLeader(_ count: Int) {
        for id in Array(waiting.prefix(count)) where !isOver {
            switch api.member.renew(id) {
            case .renewed(let ttl, _): answer(id, ttl)
            case .unknown: answer(id, 0)
            case .notLeader, .expiring:
                // The revocation may also be lost with the leadership, so there is no event to wait for.
                api.member.loop.schedule(after: Self.pollInterval) { [weak self] in self?.resume() }
                return
            }
            waiting.removeFirst()
        }
        resume()
    }

    private func forward(_ id: LeaseID) {
        api.forwardRenewal(id, ifElected: { [weak self] in self?.resume() }) { [weak self] result in
            guard let self, !isOver else { return }
            switch result {
            case .failure(let status): return end(status)
            case .success(let ttl): answer(id, ttl)
            }
            waiting.removeFirst()
            resume()
        }
    }

    private func answer(_ id: LeaseID, _ ttl: Int64) {
        _ = outlet.send { output in
            api.state.appendHeader(to: &output)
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
