// Reads what a cluster stores without a revision. etcd members reveal only their leases.

import BackupModel
import CoveyClient
import Protobuf

struct StatePoller {
    private let client: Client
    private let endpoint: String?
    private var isEtcd = false
    private var last = ClusterState()

    init(_ client: Client, endpoint: String?) { (self.client, self.endpoint) = (client, endpoint) }

    /// It grows with the state, so that a million leases do not keep a member busy.
    var pause: Duration { .milliseconds(250) + .microseconds(20) * last.buckets.values.reduce(0) { $0 + $1.count } }

    mutating func poll() async throws(ClientError) -> (checkpoint: ChangeBuffer.Checkpoint, cluster: UInt64) {
        let requested = ClusterRevisionClock.now
        let (state, header, index) = try await read()
        // Unchanged states share their memory.
        if state != last { last = state }
        return (
            .init(
                state: last, revision: header.revision, index: index, term: header.raftTerm, requested: requested,
                received: ClusterRevisionClock.now),
            header.clusterId
        )
    }

    private mutating func read() async throws(ClientError) -> (ClusterState, ResponseHeader, index: UInt64) {
        let options = CallOptions(endpoint: endpoint)
        if !isEtcd {
            do throws(ClientError) {
                let response = try await client.changes.readState(options)
                return (
                    ClusterState(response),
                    ResponseHeader(clusterId: response.clusterId, revision: response.revision, raftTerm: response.appliedTerm),
                    response.appliedIndex
                )
            } catch {
                guard error.code == .unimplemented else { throw error }
                isEtcd = true
            }
        }
        let index = try await client.maintenance.status(StatusRequest(), options).raftAppliedIndex
        // A list of leases is not linearizable by itself.
        _ = try await client.kv.range(RangeRequest(key: [0]), options)
        var leases: [[UInt8]: [UInt8]] = [:]
        for id in try await client.leases.list(LeaseLeasesRequest(), options).leases.map(\.id) {
            if let known = last.lease(id) {
                leases[ClusterState.leaseKey(id)] = known
            } else if case let ttl = try await client.leases.timeToLive(LeaseTimeToLiveRequest(id: id), options).grantedTTL, ttl > 0 {
                leases[ClusterState.leaseKey(id)] = LeasePB.Lease(id: id, ttl: ttl).encoded()
            }
        }
        var state = ClusterState()
        state.buckets[ClusterState.leases] = leases
        // This revision includes the deletion of the keys of each lease that is not listed.
        return (state, try await client.kv.range(RangeRequest(key: [0]), options).header ?? ResponseHeader(), index)
    }
}
