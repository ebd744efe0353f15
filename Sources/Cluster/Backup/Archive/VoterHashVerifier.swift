// Collects the members' KV hash and key count at a revision. A backup is correct if the members agree with each other and with a member
// restored from the backup.

import Advice
import BackupModel
import CoveyClient
import Primitives
import Protobuf

package struct VoterHashVerifier: Equatable, Sendable {
    package var revision: Int64
    /// The compaction revision. The hash depends on it, so only members with the same one can be compared.
    package var compactRevision: Int64
    package var hash: UInt32
    package var keys: Int64
    /// The endpoints that returned this hash.
    package var endpoints: [String]

    package enum Failure: Error, Equatable, Sendable, CustomStringConvertible {
        /// The revision was already compacted; retry with a newer snapshot.
        case compacted
        case differ([String])
        case unavailable(String)

        package var description: String {
            switch self {
            case .compacted: "the members have compacted that revision in the meantime"
            case .differ(let words): "the members' data hashes differ: \(words.joined(separator: ", ")); see: \(Remedy.show(.diagnosis))"
            case .unavailable(let why): "cannot get a hash from the members: \(why)"
            }
        }
    }

    /// Queries all reachable members, and retries if one of them compacted in between.
    package static func collect(_ client: Client, _ endpoints: [String], revision: Int64, storeBytes: Int64) async throws(Failure)
        -> VoterHashVerifier
    {
        // Count first, because the revision may be compacted during a long hash.
        let keys = try await count(client, revision)
        var last = ""
        let timeout = Duration.seconds(StoreTimeout.seconds(120, storeBytes: storeBytes))
        for _ in 0..<5 {
            var hashes: [(endpoint: String, response: HashKVResponse)] = []
            for (endpoint, result) in await hash(client, endpoints, revision: revision, timeout: timeout) {
                do throws(ClientError) {
                    hashes.append((endpoint, try result.get()))
                } catch {
                    if error.message.contains("has been compacted") { throw .compacted }
                    last = "\(error)"
                }
            }
            guard let first = hashes.first else { throw .unavailable(last) }
            // During a compaction the members are at different revisions for a moment.
            guard hashes.allSatisfy({ $0.response.compactRevision == first.response.compactRevision }) else {
                try? await Task.sleep(nanoseconds: 1_000_000_000)
                continue
            }
            guard hashes.allSatisfy({ $0.response.hash == first.response.hash }) else {
                throw .differ(hashes.map { "\($0.endpoint) has \(String($0.response.hash, radix: 16))" })
            }
            return VoterHashVerifier(
                revision: revision, compactRevision: max(0, first.response.compactRevision), hash: first.response.hash, keys: keys,
                endpoints: hashes.map(\.endpoint))
        }
        throw .unavailable("the members have compacted up to different revisions")
    }

    private typealias Response = (endpoint: String, result: Result<HashKVResponse, ClientError>)

    /// The members hash at the same time, because all of them must begin between the same two compactions.
    private static func hash(_ client: Client, _ endpoints: [String], revision: Int64, timeout: Duration) async -> [Response] {
        await withTaskGroup(of: Response.self) { group in
            for endpoint in endpoints {
                group.addTask {
                    (endpoint, await hash(client, of: endpoint, revision: revision, timeout: timeout))
                }
            }
            var responses: [Response] = []
            for await response in group { responses.append(response) }
            return responses.sorted { $0.endpoint < $1.endpoint }
        }
    }

    /// Waits up to 30 seconds for a member that has not applied the revision yet. Otherwise only the backup's source might respond.
    private static func hash(_ client: Client, of endpoint: String, revision: Int64, timeout: Duration) async
        -> Result<HashKVResponse, ClientError>
    {
        let end = ContinuousClock.now + .seconds(30)
        while true {
            let options = CallOptions(deadline: .after(timeout), endpoint: endpoint)
            do throws(ClientError) {
                let current = try await client.maintenance.status(StatusRequest(), options).header?.revision
                let response = try await UncachedHash.request(revision: revision, current: current) { request throws(ClientError) in
                    try await client.maintenance.hashKV(request, options)
                }
                return .success(response)
            } catch {
                guard error.message.contains("future revision"), ContinuousClock.now < end, !Task.isCancelled else {
                    return .failure(error)
                }
            }
            // A cancellation ends the next attempt.
            try? await Task.sleep(nanoseconds: 100_000_000)
        }
    }

    private static func count(_ client: Client, _ revision: Int64) async throws(Failure) -> Int64 {
        do throws(ClientError) { return try await counted(client, revision) } catch {
            if error.message.contains("has been compacted") { throw .compacted }
            throw .unavailable("\(error)")
        }
    }

    /// The number of keys that existed at a revision.
    static func counted(_ client: Client, _ revision: Int64) async throws(ClientError) -> Int64 {
        var request = RangeRequest(key: [0], rangeEnd: [0])
        (request.revision, request.countOnly) = (revision, true)
        return try await client.kv.range(request).count
    }
}
