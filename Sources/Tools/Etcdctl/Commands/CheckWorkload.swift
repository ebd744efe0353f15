// The load that `check perf` and `check datascale` put on a cluster, and its progress bar.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

struct CheckWorkload: Sendable {
    /// The number of puts: per second for `check perf`, in total for `check datascale`.
    var count: Int
    var clients: Int

    static func perf(_ name: String) throws(ToolError) -> CheckWorkload {
        try choose(
            name,
            [
                CheckWorkload(count: 150, clients: 50), CheckWorkload(count: 1000, clients: 200),
                CheckWorkload(count: 8000, clients: 500), CheckWorkload(count: 15000, clients: 1000),
            ])
    }

    static func dataScale(_ name: String) throws(ToolError) -> CheckWorkload {
        try choose(
            name,
            [
                CheckWorkload(count: 10_000, clients: 50), CheckWorkload(count: 100_000, clients: 200),
                CheckWorkload(count: 1_000_000, clients: 500), CheckWorkload(count: 3_000_000, clients: 1000),
            ])
    }

    private static func choose(_ name: String, _ loads: [CheckWorkload]) throws(ToolError) -> CheckWorkload {
        switch name {
        case "s", "small": loads[0]
        case "m", "medium": loads[1]
        case "l", "large": loads[2]
        case "xl", "xLarge": loads[3]
        default: throw ToolError(.badFeature, "unknown load option \(name)")
        }
    }
}

/// The key prefix that a check writes to, with the setup and cleanup that both checks share.
struct CheckKeyPrefix: Sendable {
    let session: CtlSession
    let prefix: String

    var range: RequestedRange { .prefix(ArgumentBytesCodec.bytes(of: prefix)) }

    /// Fails unless the prefix is empty, so that the check cannot overwrite or delete existing keys.
    func requireEmpty() async throws(ToolError) {
        let request = RangeRequest(key: range.key, rangeEnd: range.end, limit: 1)
        let found = try await orFail { () async throws(ClientError) in
            try await session.client.kv.range(request, session.options)
        }
        guard found.kvs.isEmpty else {
            throw ToolError(
                .badInput, "prefix \(GoStrconv.quote(prefix)) has keys. Delete with 'etcdctl del --prefix \(prefix)' first")
        }
    }

    /// Deletes the written keys, then compacts and defragments if the flags request it.
    func clean() async throws(ToolError) {
        let request = DeleteRangeRequest(key: range.key, rangeEnd: range.end)
        let removed = try await orFail { () async throws(ClientError) in try await session.client.kv.deleteRange(request) }
        let console = session.console
        if session.values.bool("auto-compact") {
            let revision = removed.header?.revision ?? 0
            console.line("Compacting with revision \(revision)")
            _ = try await orFail { () async throws(ClientError) in
                try await session.client.kv.compact(CompactionRequest(revision: revision, physical: true))
            }
            console.line("Compacted with revision \(revision)")
        }
        guard session.values.bool("auto-defrag") else { return }
        for endpoint in session.settings.endpoints {
            console.line("Defragmenting \(GoStrconv.quote(endpoint))")
            _ = try await orFail { () async throws(ClientError) in
                try await session.client.maintenance.defragment(DefragmentRequest(), CallOptions(endpoint: endpoint))
            }
            console.line("Defragmented \(GoStrconv.quote(endpoint))")
        }
    }

    /// Random printable characters.
    static func randomCharacters(_ count: Int, using random: inout SeededRandom) -> Bytes {
        let letters = Bytes("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_".utf8)
        return (0..<count).map { _ in letters[Int(random.next() & 63)] }
    }
}
