// Asks a member for a hash that can be compared with those of other members.

import Protobuf

package enum UncachedHash {
    /// For the revision of a compaction, etcd returns the hash from before it, until it is restarted. An idle cluster stays at that
    /// revision. A request for the latest revision, which the member has reported as `current`, is never served from that cache.
    package static func request<Failure: Error>(
        revision: Int64, current: Int64?, _ call: (HashKVRequest) async throws(Failure) -> HashKVResponse
    ) async throws(Failure) -> HashKVResponse {
        if current == revision, case let latest = try await call(HashKVRequest(revision: 0)), latest.header?.revision == revision {
            return latest
        }
        return try await call(HashKVRequest(revision: revision))
    }
}
