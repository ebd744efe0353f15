// A client that takes a lock or wins an election, holds it for a while, and gives it up. Its calls time out, and it retries them with the
// same lease on any member. No two clients may hold the name at once, and a holder must keep its key.

import GRPC
import Primitives
import Protobuf

final class LockClient {
    private static let name: Bytes = [0x6d]
    /// Longer than any run, so that only its client ends a lease.
    private static let leaseSeconds: Int64 = 1_000

    private let world: SimulatedCluster
    private let usesElection: Bool
    private var heldKey: Bytes?
    /// When this client last got the lock.
    private(set) var grantedAt: Microseconds = 0

    init(_ world: SimulatedCluster) {
        self.world = world
        usesElection = world.random.chance(1, in: 2)
    }

    /// Each turn has its own lease, because a revocation that has timed out may take effect at any time.
    func beginTurn() {
        call(RPC.Lease.leaseGrant, LeaseGrantRequest(ttl: Self.leaseSeconds)) { [self] (result: Result<LeaseGrantResponse, GRPCStatus>) in
            if case .success(let response) = result { acquire(response.id) } else { beginTurn() }
        }
    }

    private func acquire(_ lease: Int64) {
        guard usesElection else {
            return call(RPC.Lock.lock, LockRequest(name: Self.name, lease: lease)) { [self] (result: Result<LockResponse, GRPCStatus>) in
                acquired(result.map(\.key), lease)
            }
        }
        let request = CampaignRequest(name: Self.name, lease: lease, value: [UInt8(world.draw(0...1))])
        call(RPC.Election.campaign, request) { [self] (result: Result<CampaignResponse, GRPCStatus>) in
            acquired(result.map { $0.leader!.key }, lease)
        }
    }

    private func acquired(_ result: Result<Bytes, GRPCStatus>, _ lease: Int64) {
        guard case .success(let key) = result else { return world.random.chance(1, in: 10) ? release(lease) : acquire(lease) }
        if let other = world.lockClients.lazy.compactMap(\.heldKey).first {
            world.fail("two clients hold one lock: \(String(decoding: other, as: UTF8.self)) and \(String(decoding: key, as: UTF8.self))")
        }
        heldKey = key
        grantedAt = world.now
        world.summary.count(.locks)
        world.schedule(at: world.now + world.draw(1_000...100_000)) { [self] in
            if !world.history.exists(key) { world.fail("the key \(String(decoding: key, as: UTF8.self)) of a lock's holder was deleted") }
            heldKey = nil
            release(lease)
        }
    }

    private func release(_ lease: Int64) {
        call(RPC.Lease.leaseRevoke, LeaseRevokeRequest(id: lease)) { [self] (result: Result<LeaseRevokeResponse, GRPCStatus>) in
            if case .failure(let status) = result, status != EtcdError.leaseNotFound { return release(lease) }
            world.schedule(at: world.now + world.draw(1_000...60_000), beginTurn)
        }
    }

    /// Passes a success on at once, and a failure after a pause.
    private func call<Response: WireMessage>(
        _ method: MethodDescriptor, _ request: some WireMessage, _ done: @escaping (Result<Response, GRPCStatus>) -> Void
    ) {
        let target = world.servingHosts.randomElement(using: &world.random) ?? world.hosts[0].id
        let timeout = world.isFaulty ? world.draw(3_000...120_000) : 500_000
        world.call(target, method, request, timeout: timeout) { [world] (result: Result<Response, GRPCStatus>) in
            if case .success = result { done(result) } else { world.schedule(at: world.now + world.draw(0...5_000)) { done(result) } }
        }
    }
}
