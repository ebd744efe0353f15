// A lease that is kept alive while a command runs. Locks and candidacies are attached to it, so that they end with the command,
// however it ends.

import CoveyClient
import Primitives
import Protobuf

struct LeaseSession: Sendable {
    let client: Client
    let id: Int64
    private let keeping: Task<Void, Never>

    init(_ client: Client, ttl: Int64) async throws(ClientError) {
        // A grant that is repeated leaves at most an empty lease behind.
        let lease = try await client.leases.grant(LeaseGrantRequest(ttl: ttl), CallOptions(requireLeader: true, isSafe: true))
        self.client = client
        id = lease.id
        let renewer = LeaseRenewer(client, id: lease.id, ttl: lease.ttl)
        keeping = Task { while await renewer.renewed() != nil {} }
    }

    /// Returns when the lease is lost.
    func lost() async { await keeping.value }

    /// Revokes the lease at once instead of letting it expire. This also deletes its keys.
    func end() async {
        keeping.cancel()
        // If no member is reachable, the lease expires on its own.
        _ = try? await client.leases.revoke(LeaseRevokeRequest(id: id), CallOptions(deadline: .after(.seconds(2))))
    }
}
