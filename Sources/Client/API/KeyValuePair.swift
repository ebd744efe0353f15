// A stored key-value pair, and the results of reads and writes.

import Primitives
import Protobuf

/// A key with its value, its revisions and its version.
public struct KeyValuePair: Hashable, Sendable {
    /// The key.
    public var key: Blob
    /// The value. Empty if only keys were requested.
    public var value: Blob
    /// The revision that created the key.
    public var createRevision: Int64
    /// The revision that wrote this value.
    public var modRevision: Int64
    /// The number of writes since the key was created, beginning with 1.
    public var version: Int64
    /// The lease to which the key is attached.
    public var lease: LeaseIdentifier?

    init(_ kv: KeyValue) {
        key = Blob(kv.key)
        value = Blob(kv.value)
        createRevision = kv.createRevision
        modRevision = kv.modRevision
        version = kv.version
        lease = kv.lease == 0 ? nil : LeaseIdentifier(number: kv.lease)
    }
}

/// The id of a lease.
public struct LeaseIdentifier: Hashable, Sendable, CustomStringConvertible {
    /// The ID as a number, as in etcd's API.
    public let number: Int64
    /// Creates a lease ID from its number.
    public init(number: Int64) { self.number = number }
    /// The id in hexadecimal, as other tools show it.
    public var description: String {
        number < 0 ? "-" + String(number.magnitude, radix: 16) : String(number, radix: 16)
    }
}

/// The pairs in a range, all read at one revision.
public struct ListResult: Sendable {
    /// The key-value pairs, in key order.
    public var pairs: [KeyValuePair]
    /// The number of keys in the range, including those beyond a limit.
    public var count: Int
    /// Whether the limit omitted some keys of the range.
    public var hasMore: Bool
    /// The cluster's revision at the time of the read.
    public var revision: Int64

    init(_ response: RangeResponse) {
        pairs = response.kvs.map { KeyValuePair($0) }
        count = Int(response.count)
        hasMore = response.more
        revision = response.header?.revision ?? 0
    }
}

/// The result of a write.
public struct PutResult: Sendable {
    /// The revision that the write created.
    public var revision: Int64
    /// The previous pair, if it was requested and existed.
    public var previous: KeyValuePair?

    init(_ response: PutResponse) {
        revision = response.header?.revision ?? 0
        previous = response.prevKv.map { KeyValuePair($0) }
    }
}

/// The result of a deletion.
public struct DeleteResult: Sendable {
    /// The number of deleted keys.
    public var count: Int
    /// The cluster's revision after the deletion.
    public var revision: Int64
    /// The deleted pairs, if they were requested.
    public var previous: [KeyValuePair]

    init(_ response: DeleteRangeResponse) {
        count = Int(response.deleted)
        revision = response.header?.revision ?? 0
        previous = response.prevKvs.map { KeyValuePair($0) }
    }
}
