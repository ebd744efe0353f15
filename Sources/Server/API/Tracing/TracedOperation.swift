// The span name and attributes of a request, as in etcd 3.7. Values are never included.

import Primitives
import Protobuf

struct TracedOperation {
    var name: String
    var attributes: TraceAttributes
    /// Whether the request is a linearizable read.
    var isLinearizableRead = false

    /// Returns nil for methods that get no operation span, and for undecodable messages.
    init?(_ method: String, _ message: RawSpan) {
        do throws(WireError) {
            switch method {
            case RPC.KV.range.path: self.init("range", try RangeRequest(decoding: message))
            case RPC.KV.rangeStream.path: self.init("range_streaming", try RangeRequest(decoding: message))
            case RPC.KV.put.path: self.init("put", [("key", .bytes(try PutRequest(decoding: message).key))])
            case RPC.KV.deleteRange.path:
                let request = try DeleteRangeRequest(decoding: message)
                self.init("delete_range", [("range_begin", .bytes(request.key)), ("range_end", .bytes(request.rangeEnd))])
            case RPC.KV.txn.path: self.init(try TxnRequest(decoding: message))
            case RPC.KV.compact.path:
                let request = try CompactionRequest(decoding: message)
                self.init("compact", [("is_physical", .bool(request.physical)), ("rev", .integer(request.revision))])
            case RPC.Lease.leaseGrant.path:
                let request = try LeaseGrantRequest(decoding: message)
                self.init("lease_grant", [("id", .integer(request.id)), ("ttl", .integer(request.ttl))])
            case RPC.Lease.leaseRevoke.path:
                self.init("lease_revoke", [("id", .integer(try LeaseRevokeRequest(decoding: message).id))])
            case RPC.Lease.leaseKeepAlive.path:
                self.init("lease_renew", [("id", .integer(try LeaseKeepAliveRequest(decoding: message).id))])
            case RPC.Watch.watch.path:
                guard case .createRequest(let create)? = try WatchRequest(decoding: message).requestUnion else { return nil }
                self.init(create)
            default: return nil
            }
        } catch { return nil }
    }

    private init(_ name: String, _ attributes: TraceAttributes) { (self.name, self.attributes) = (name, attributes) }

    private init(_ name: String, _ request: RangeRequest) {
        self.init(
            name,
            [
                ("range_begin", .bytes(request.key)), ("range_end", .bytes(request.rangeEnd)), ("rev", .integer(request.revision)),
                ("limit", .integer(request.limit)), ("count_only", .bool(request.countOnly)), ("keys_only", .bool(request.keysOnly)),
            ])
        isLinearizableRead = !request.serializable
    }

    private init(_ request: WatchCreateRequest) {
        self.init(
            "watch",
            [
                ("key", .bytes(request.key)), ("range_end", .bytes(request.rangeEnd)), ("start_rev", .integer(request.startRevision)),
                ("progress_notify", .bool(request.progressNotify)), ("prev_kv", .bool(request.prevKv)),
                ("fragment", .bool(request.fragment)),
            ])
    }

    private init(_ request: TxnRequest) {
        let first = request.success.first.flatMap { Self.first($0) } ?? ("", [], 0)
        self.init(
            "txn",
            [
                ("compare_first_key", .bytes(request.compare.first?.key ?? [])), ("success_first_key", .bytes(first.key)),
                ("success_first_type", .text(first.type)), ("success_first_lease", .integer(first.lease)),
                ("compare_len", .integer(Int64(request.compare.count))), ("success_len", .integer(Int64(request.success.count))),
                ("failure_len", .integer(Int64(request.failure.count))), ("read_only", .bool(Self.isReadOnly(request))),
            ])
    }

    private static func first(_ operation: RequestOp) -> (type: String, key: Bytes, lease: Int64)? {
        switch operation.request {
        case .requestRange(let range): ("range", range.key, 0)
        case .requestPut(let put): ("put", put.key, put.lease)
        case .requestDeleteRange(let delete): ("delete_range", delete.key, 0)
        case .requestTxn, nil: nil
        }
    }

    private static func isReadOnly(_ request: TxnRequest) -> Bool {
        (request.success + request.failure).allSatisfy { if case .requestRange = $0.request { true } else { false } }
    }
}
