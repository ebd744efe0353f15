// Restores single keys from a backup into a running cluster, for example a secret that was deleted. Keys that were changed
// since the backup keep their newer value unless the user says otherwise. Each key is compared and written in one transaction, so
// concurrent changes by others are respected.

import CoveyClient
import JSON
import Primitives
import Protobuf

package struct KeyRestore: Sendable {
    package struct KeyValue: Sendable, Equatable {
        package var key: [UInt8]
        package var value: [UInt8]
        package var hadLease: Bool
    }

    package enum Outcome: Sendable, Equatable {
        case restored, unchanged
        /// The key has another value now; with `overwrites` it was replaced, unless it has a lease.
        case newer, replaced
    }

    package let pairs: [KeyValue]

    /// Reads the output of `covey util get -w json`; nil when it is something else.
    package init?(_ json: JSONValue) {
        guard let list = json["kvs"]?.array else { return nil }
        var pairs: [KeyValue] = []
        for item in list {
            guard let key = item["key"]?.string.flatMap({ Base64.decode($0.utf8) }),
                let value = item["value"]?.string.flatMap({ Base64.decode($0.utf8) })
            else { return nil }
            pairs.append(KeyValue(key: key, value: value, hadLease: (item["lease"]?.int64 ?? 0) != 0))
        }
        self.pairs = pairs
    }

    /// The prefixes of Patroni's clusters. Each has a key with the system identifier of its database. For a cluster that the `selection`
    /// covers only in part, that key is looked up in the present data.
    package func patroniScopes(around selection: [UInt8], _ client: Client) async throws(ClientError) -> [[UInt8]] {
        let name = Array("/initialize".utf8)
        var candidates = pairs
        for end in selection.indices where selection[end] == name[0] {
            let present = try await client.kv.range(RangeRequest(key: Array(selection[..<end]) + name)).kvs
            candidates += present.map { KeyValue(key: $0.key, value: $0.value, hadLease: $0.lease != 0) }
        }
        return candidates.filter {
            $0.key.suffix(name.count) == name[...] && UInt64(String(decoding: $0.value, as: UTF8.self)) ?? 0 >= Self.systemIdentifierMin
        }
        .map { Array($0.key.dropLast(name.count - 1)) }
    }

    /// With `isDryRun` nothing is written, but the outcome is the same.
    package func put(
        _ pair: KeyValue, _ client: Client, overwrites: Bool, isDryRun: Bool
    ) async throws(ClientError) -> Outcome {
        // Tries a few times, because another client may be writing the same key.
        for _ in 0..<Self.attempts {
            let now = try await client.kv.range(RangeRequest(key: pair.key)).kvs.first
            if let now, now.value == pair.value { return .unchanged }
            // A key with a lease may be a lock that somebody holds now.
            if let now, !overwrites || now.lease != 0 { return .newer }
            let outcome = now == nil ? Outcome.restored : .replaced
            if isDryRun { return outcome }
            let isUnchanged = Compare(
                result: .equal, target: .mod, key: pair.key, targetUnion: .modRevision(now?.modRevision ?? 0))
            let put = RequestOp(request: .requestPut(PutRequest(key: pair.key, value: pair.value)))
            if try await client.kv.txn(TxnRequest(compare: [isUnchanged], success: [put])).succeeded { return outcome }
        }
        return .newer
    }

    private static let attempts = 5
    /// The upper half of PostgreSQL's system identifier is the time of its creation, here in 2001. No timestamp is that large.
    private static let systemIdentifierMin: UInt64 = 1_000_000_000 << 32
}
