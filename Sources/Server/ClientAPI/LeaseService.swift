// Leases. Grants and revocations go through the log. Renewals and queries do not: only the leader knows how much time is left, so
// it answers them, and other members forward them to it.

import Connections
import Foundations
import GRPC
import MVCC
import State
import Wire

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
                try state.authoriseTimeToLive(LeaseID(request.id), withKeys: request.keys, identity)
                TimeToLiveCall(api: self, request: request, identity: identity, call: reply.call ?? caller.call, reply: reply).answer()
            }
        }
        add("/etcdserverpb.Lease/LeaseLeases", for: .user, LeaseLeasesRequest.self) {
            [unowned self] (identity, _, reply) throws(GRPCStatus) in
            let readable = try state.auth.restriction(identity, .read)
            member.linearizable { [unowned self] failure in
                if let failure { return member.respond(reply, .failure(failure)) }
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
        member.onLeaseRevoked = { [unowned self] lease in
            for stream in expiring.removeValue(forKey: lease) ?? [] { stream.value?.revoked(lease) }
        }
    }

    /// So many leases, or keys of one, are listed at once.
    static let listedAtOnceMax = 1_000

    /// Without the keys.
    func timeToLive(_ request: LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse {
        let times = state.lessor.timeToLive(LeaseID(request.id), now: state.clock.now)
        return LeaseTimeToLiveResponse(
            header: header(), id: request.id, ttl: times.map { $0.remaining ?? 0 } ?? -1, grantedTTL: times?.granted ?? 0)
    }

    /// Encodes a whole list of so many leases or keys: a long one on another thread.
    func list(
        _ count: Int, _ make: @escaping @Sendable () throws(GRPCStatus) -> Bytes, _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void
    ) {
        guard count > Self.listedAtOnceMax else { return done(Result(catching: make)) }
        // Lists must leave room for the reads that wait.
        guard waitingBytes < ClientAPI.waitingBytesMax / 2 else { return done(.failure(EtcdError.tooManyRequests)) }
        let bytes = min(16 * count, ClientAPI.waitingBytesMax / 4)
        waitingBytes += bytes
        scans.run(member.loop, { Result(catching: make) }) { [tether] answer in
            tether.owner?.waitingBytes -= bytes
            done(answer)
        }
    }

    /// Renews a lease through the leader. The answer's TTL is 0 when the lease does not exist.
    func renew(_ id: LeaseID, _ done: @escaping (Result<Int64, GRPCStatus>) -> Void) {
        forward("/leases", body: LeaseKeepAliveRequest(id: id.rawValue).encoded()) { result in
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

struct WeakKeepAlive { weak var value: KeepAliveStream? }

/// Answers each request in order. For an expired lease the answer waits until the lease is really gone.
final class KeepAliveStream: ServiceStream {
    private let api: ClientAPI
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var waiting: [LeaseID] = []
    private var hasEnded = false
    private var isAsking = false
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
            // The usual case: nothing waits, and the lease exists.
            if waiting.isEmpty, case .renewed(let ttl, _) = api.member.renew(id) {
                return answer(id, ttl)
            }
            waiting.append(id)
            if waiting.count == 1 { step() }
        } catch let error as GRPCStatus { end(error) } catch { end(EtcdError.undecodableRequest("\(error)")) }
    }

    private func step() {
        while let id = waiting.first, !isOver {
            switch api.member.renew(id) {
            case .renewed(let ttl, _): answer(id, ttl)
            case .unknown: answer(id, 0)
            case .notLeader: return askLeader(id)
            case .unsure: return makeSure()
            case .expiring:
                api.expiring[id, default: []].append(WeakKeepAlive(value: self))
                return
            }
            waiting.removeFirst()
        }
        if hasEnded && waiting.isEmpty { end(.ok) }
    }

    private func makeSure() {
        guard !isAsking else { return }
        isAsking = true
        api.member.makeSure { [weak self] failure in
            guard let self, !isOver else { return }
            isAsking = false
            if let failure { end(failure) } else { step() }
        }
    }

    private func askLeader(_ id: LeaseID) {
        guard !isAsking else { return }
        isAsking = true
        api.renew(id) { [weak self] result in
            guard let self, !isOver else { return }
            isAsking = false
            switch result {
            case .failure(let status): return end(status)
            case .success(let ttl): answer(id, ttl)
            }
            waiting.removeFirst()
            step()
        }
    }

    func revoked(_ lease: LeaseID) {
        if waiting.first == lease && !isAsking { step() }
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
