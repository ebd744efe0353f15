// Reads keys and leases for one query of the console. The members check every call against the client's identity. The number of calls and
// the bytes that a query reads are limited, whatever the size of the store.

import CoveyClient
import JSON
import Primitives
import Protobuf

struct KeyBrowser {
    static let responseBytesMax = 64 << 20
    private static let pageEntries = 50
    /// A page ends early once it has read this much.
    private static let pageBytes = 8 << 20
    /// No call returns sizes without values, so the size of a prefix is estimated from its first keys.
    private static let sampleKeys: Int64 = 32
    private static let versionsMax = 20
    private static let valueBytesMax = 64 << 10

    let client: Client
    /// The etcd user that the client authenticates as.
    let user: String
    /// Shared by all calls.
    private let options = CallOptions(deadline: .after(.seconds(20)))

    init(_ client: Client, user: String) { (self.client, self.user) = (client, user) }

    // MARK: The tree

    func list(prefix: [UInt8], from: [UInt8]) async throws -> JSONValue {
        let wanted = BrowsedRange(prefix: prefix).intersection(BrowsedRange(start: from, end: nil))
        do throws(ClientError) { return try await page(prefix, wanted.map { [$0] } ?? [], isRestricted: false) } catch {
            guard error.code == .permissionDenied else { throw error }
        }
        // Members refuse a range unless all of it is readable.
        return try await page(prefix, try await readableIntervals().compactMap { wanted?.intersection($0) }, isRestricted: true)
    }

    private func readableIntervals() async throws -> [BrowsedRange] {
        var intervals: [BrowsedRange] = []
        for role in try await client.auth.userGet(AuthUserGetRequest(name: ByteString(user)), options).roles {
            let permissions = try await client.auth.roleGet(AuthRoleGetRequest(role: role), options).perm
            intervals += permissions.filter { $0.permType != .write }.map { BrowsedRange(key: $0.key, rangeEnd: $0.rangeEnd) }
        }
        return BrowsedRange.disjoint(intervals)
    }

    private func page(_ prefix: [UInt8], _ intervals: [BrowsedRange], isRestricted: Bool) async throws(ClientError) -> JSONValue {
        var (rest, entries, bytesRead) = (intervals, [JSONValue](), 0)
        var upcoming: [[UInt8]] = []
        while let interval = rest.first, entries.count < Self.pageEntries, bytesRead < Self.pageBytes {
            guard let key = upcoming.first else {
                upcoming = try await read(interval, limit: Int64(Self.pageEntries), keysOnly: true).kvs.map(\.key)
                if upcoming.isEmpty { rest.removeFirst() }
                continue
            }
            let subtree = key.dropFirst(prefix.count).firstIndex(of: UInt8(ascii: "/")).map { Array(key[...$0]) }
            let covered = subtree.map { BrowsedRange(prefix: $0) } ?? BrowsedRange(key: key, rangeEnd: [])
            var (count, sampled, bytes) = (Int64(0), Int64(0), 0)
            for part in rest.compactMap(covered.intersection) {
                let response = try await read(part, limit: max(0, Self.sampleKeys - sampled))
                count &+= response.count
                sampled += Int64(response.kvs.count)
                bytes += response.kvs.reduce(0) { $0 + $1.key.count + $1.value.count }
            }
            bytesRead += bytes
            entries.append(
                .object([
                    .init("key", Self.json(subtree ?? key)), .init("isPrefix", .bool(subtree != nil)), .init("keys", .number(count)),
                    .init("sampledKeys", .number(sampled)), .init("sampledBytes", .number(bytes)),
                ]))
            rest = covered.end.map { rest.compactMap(BrowsedRange(start: $0, end: nil).intersection) } ?? []
            upcoming = upcoming.dropFirst().filter { key in subtree.map { !key.starts(with: $0) } ?? true }
        }
        return .object([
            .init("user", .string(user)), .init("isRestricted", .bool(isRestricted)), .init("entries", .array(entries)),
            .init("next", rest.first.map { Self.json($0.start) } ?? .null),
        ])
    }

    /// A limit of 0 only counts.
    private func read(_ interval: BrowsedRange, limit: Int64, keysOnly: Bool = false) async throws(ClientError) -> RangeResponse {
        let end = interval.end == interval.start + [0] ? [] : interval.end ?? [0]
        return try await client.kv.range(
            RangeRequest(key: interval.start, rangeEnd: end, limit: limit, keysOnly: keysOnly, countOnly: limit == 0), options)
    }

    // MARK: One key

    func get(_ key: [UInt8], revision: Int64 = 0) async throws(ClientError) -> KeyValue {
        guard let pair = try await client.kv.range(RangeRequest(key: key, revision: revision), options).kvs.first else {
            throw ClientError(code: .notFound, message: "the key does not exist")
        }
        return pair
    }

    /// The versions since the key was created, newest first and without their values.
    func history(_ key: [UInt8]) async throws -> JSONValue {
        var (pair, versions, isCompacted) = (try await get(key), [JSONValue](), false)
        while !isCompacted {
            versions.append(
                .object([
                    .init("revision", .string(String(pair.modRevision))), .init("version", .number(pair.version)),
                    .init("bytes", .number(pair.value.count)), .init("lease", pair.lease == 0 ? .null : Self.json(lease: pair.lease)),
                ]))
            guard pair.version > 1, pair.modRevision > 1, versions.count < Self.versionsMax else { break }
            do throws(ClientError) { pair = try await get(key, revision: pair.modRevision - 1) } catch {
                guard error.isCompacted else { throw error }
                isCompacted = true
            }
        }
        return .object([.init("versions", .array(versions)), .init("isCompacted", .bool(isCompacted))])
    }

    /// The value that was written at `revision`.
    func value(_ key: [UInt8], revision: Int64) async throws -> JSONValue {
        // A version outlives the compaction of its own revision, so it is reached from its successors.
        var pair = try await get(key)
        if pair.modRevision != revision, revision > 0 {
            do throws(ClientError) { pair = try await get(key, revision: revision) } catch {
                guard error.isCompacted else { throw error }
                for _ in 0..<Self.versionsMax where pair.modRevision > revision {
                    pair = try await get(key, revision: pair.modRevision - 1)
                }
                guard pair.modRevision == revision else { throw error }
            }
        }
        return .object([.init("value", Self.json(Array(pair.value.prefix(Self.valueBytesMax)))), .init("bytes", .number(pair.value.count))])
    }

    // MARK: Leases

    func leases(offset: Int) async throws -> JSONValue {
        let ids = try await client.leases.list(LeaseLeasesRequest(), options).leases.map(\.id).sorted()
        var leases: [JSONValue] = []
        for id in ids.dropFirst(offset).prefix(Self.pageEntries) {
            let lease = try await client.leases.timeToLive(LeaseTimeToLiveRequest(id: id), options)
            leases.append(
                .object([.init("id", Self.json(lease: id)), .init("left", .number(lease.ttl)), .init("granted", .number(lease.grantedTTL))])
            )
        }
        return .object([.init("count", .number(ids.count)), .init("leases", .array(leases))])
    }

    func keys(ofLease id: Int64) async throws -> JSONValue {
        let keys = try await client.leases.timeToLive(LeaseTimeToLiveRequest(id: id, keys: true), options).keys
        let shown = keys.prefix(Self.pageEntries)
        // etcd before 3.5.9 returns the keys of a lease to any user.
        for key in shown { _ = try await client.kv.range(RangeRequest(key: key, countOnly: true), options) }
        return .object([.init("count", .number(keys.count)), .init("keys", .array(shown.map { Self.json($0) }))])
    }

    private static func json(_ bytes: [UInt8]) -> JSONValue { .string(Hexadecimal.encode(bytes)) }
    private static func json(lease: Int64) -> JSONValue { .string(String(UInt64(bitPattern: lease), radix: 16)) }
}

/// The keys from `start` up to, but not including, `end`.
private struct BrowsedRange {
    var start: [UInt8]
    /// Nil for no upper bound.
    var end: [UInt8]?

    init(start: [UInt8], end: [UInt8]?) { (self.start, self.end) = (start.isEmpty ? [0] : start, end) }

    /// As in etcd's requests and permissions.
    init(key: [UInt8], rangeEnd: [UInt8]) { self.init(start: key, end: rangeEnd.isEmpty ? key + [0] : rangeEnd == [0] ? nil : rangeEnd) }

    init(prefix: [UInt8]) {
        let last = prefix.lastIndex { $0 < 0xff }
        self.init(start: prefix, end: last.map { Array(prefix[..<$0]) + [prefix[$0] + 1] })
    }

    func intersection(_ other: BrowsedRange) -> BrowsedRange? {
        let start = start.lexicographicallyPrecedes(other.start) ? other.start : start
        let end = [end, other.end].compactMap { $0 }.min { $0.lexicographicallyPrecedes($1) }
        if let end, !start.lexicographicallyPrecedes(end) { return nil }
        return BrowsedRange(start: start, end: end)
    }

    /// Sorted and without overlaps. Each result lies within one of the given intervals.
    static func disjoint(_ intervals: [BrowsedRange]) -> [BrowsedRange] {
        var result: [BrowsedRange] = []
        var rest = BrowsedRange(prefix: [])
        for interval in intervals.sorted(by: { $0.start.lexicographicallyPrecedes($1.start) }) {
            guard let part = interval.intersection(rest) else { continue }
            result.append(part)
            guard let end = part.end else { break }
            rest.start = end
        }
        return result
    }
}
