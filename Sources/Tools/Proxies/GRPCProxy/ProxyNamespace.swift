// --namespace shows clients of the proxy only the keys under a prefix, as if there were no others. The prefix is added to the keys
// of requests and removed from those of responses. Methods that cannot be confined to the prefix are refused.

import GRPC
import Primitives
import Protobuf

struct ProxyNamespace {
    let prefix: [UInt8]

    /// Returns nil for an empty prefix. The proxy then forwards messages without decoding them.
    init?(_ text: String) {
        if text.isEmpty { return nil }
        prefix = Array(text.utf8)
    }

    /// The methods allowed in a namespace: those whose keys are rewritten, and those that neither name keys nor change the cluster. All
    /// others, including future ones, are refused. Alarm and LeaseRevoke requests get additional checks. Compact is allowed because it
    /// changes no current key, and the Kubernetes API server needs it.
    static let allowedMethods = Set(
        [
            RPC.KV.range, RPC.KV.rangeStream, RPC.KV.put, RPC.KV.deleteRange, RPC.KV.txn, RPC.Watch.watch,
            RPC.Lease.leaseGrant, RPC.Lease.leaseRevoke, RPC.Lease.leaseKeepAlive, RPC.Lease.leaseTimeToLive,
            RPC.Auth.authenticate, RPC.Auth.authStatus, RPC.Cluster.memberList, RPC.Maintenance.status, RPC.Maintenance.alarm,
            RPC.Health.check, RPC.Health.watch, RPC.KV.compact, RPC.Lock.lock, RPC.Lock.unlock,
            RPC.Election.campaign, RPC.Election.proclaim, RPC.Election.leader, RPC.Election.observe, RPC.Election.resign,
        ].map(\.path))

    static func refusal(_ what: String) -> GRPCStatus {
        GRPCStatus(.permissionDenied, "covey: \(what) reaches outside the namespace of this proxy; send it to a member directly")
    }

    /// Returns the request with the prefix added to its keys; nil if the method has no keys.
    func request(_ path: String, _ message: RawSpan) throws(WireError) -> [UInt8]? {
        switch path {
        // Outside a transaction, an empty key stays empty even with a range end, so that the member refuses it.
        case RPC.KV.range.path, RPC.KV.rangeStream.path:
            try changed(RangeRequest.self, message) { if !$0.key.isEmpty { $0 = addingPrefix($0) } }
        case RPC.KV.deleteRange.path: try changed(DeleteRangeRequest.self, message) { if !$0.key.isEmpty { $0 = addingPrefix($0) } }
        case RPC.KV.put.path: addingPrefix(try PutRequest(decoding: message)).encoded()
        case RPC.KV.txn.path: addingPrefix(try TxnRequest(decoding: message)).encoded()
        case RPC.Watch.watch.path: addingPrefix(try WatchRequest(decoding: message)).encoded()
        case RPC.Lock.lock.path: try changed(LockRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Lock.unlock.path: try changed(UnlockRequest.self, message) { $0.key = addingPrefix($0.key, []).key }
        case RPC.Election.campaign.path: try changed(CampaignRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Election.leader.path, RPC.Election.observe.path: try changed(LeaderRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Election.proclaim.path: try changed(ProclaimRequest.self, message) { $0.leader = $0.leader.map(addingPrefix) }
        case RPC.Election.resign.path: try changed(ResignRequest.self, message) { $0.leader = $0.leader.map(addingPrefix) }
        default: nil
        }
    }

    private func changed<Message: WireMessage>(
        _ type: Message.Type, _ bytes: RawSpan, _ change: (inout Message) -> Void
    ) throws(WireError) -> [UInt8] {
        var message = try Message(decoding: bytes)
        change(&message)
        return message.encoded()
    }

    /// Returns the response with the prefix removed from its keys; nil if the method has no keys.
    func response(_ path: String, _ message: RawSpan) throws(WireError) -> [UInt8]? {
        switch path {
        case RPC.KV.range.path: return removingPrefix(try RangeResponse(decoding: message)).encoded()
        case RPC.KV.rangeStream.path:
            var reply = try RangeStreamResponse(decoding: message)
            reply.rangeResponse = reply.rangeResponse.map(removingPrefix)
            return reply.encoded()
        case RPC.KV.put.path: return removingPrefix(try PutResponse(decoding: message)).encoded()
        case RPC.KV.deleteRange.path: return removingPrefix(try DeleteRangeResponse(decoding: message)).encoded()
        case RPC.KV.txn.path: return removingPrefix(try TxnResponse(decoding: message)).encoded()
        case RPC.Watch.watch.path:
            var reply = try WatchResponse(decoding: message)
            for i in reply.events.indices {
                reply.events[i].kv = reply.events[i].kv.map(removingPrefix)
                reply.events[i].prevKv = reply.events[i].prevKv.map(removingPrefix)
            }
            return reply.encoded()
        case RPC.Lease.leaseTimeToLive.path:
            var reply = try LeaseTimeToLiveResponse(decoding: message)
            reply.keys = reply.keys.filter { $0.starts(with: prefix) }.map { Array($0.dropFirst(prefix.count)) }
            return reply.encoded()
        case RPC.Lock.lock.path: return try changed(LockResponse.self, message) { $0.key = Array($0.key.dropFirst(prefix.count)) }
        case RPC.Election.campaign.path: return try changed(CampaignResponse.self, message) { $0.leader = $0.leader.map(removingPrefix) }
        case RPC.Election.leader.path, RPC.Election.observe.path:
            return try changed(LeaderResponse.self, message) { $0.kv = $0.kv.map(removingPrefix) }
        default: return nil
        }
    }

    // MARK: Adding the prefix

    /// An empty key without a range end stays empty, so that the member refuses it.
    private func addingPrefix(_ key: [UInt8], _ end: [UInt8]) -> (key: [UInt8], end: [UInt8]) {
        if key.isEmpty && end.isEmpty { return (key, end) }
        if end.isEmpty { return (prefix + key, end) }
        return (prefix + key, end == [0] ? prefixEnd : prefix + end)
    }

    /// The range end that covers all keys with the prefix; "\0" (no upper bound) if no key is greater.
    private var prefixEnd: [UInt8] {
        var end = prefix
        while let last = end.popLast() {
            if last < 0xff { return end + [last + 1] }
        }
        return [0]
    }

    private func addingPrefix(_ range: RangeRequest) -> RangeRequest {
        var range = range
        (range.key, range.rangeEnd) = addingPrefix(range.key, range.rangeEnd)
        return range
    }

    private func addingPrefix(_ leader: LeaderKey) -> LeaderKey {
        LeaderKey(name: prefix + leader.name, key: addingPrefix(leader.key, []).key, rev: leader.rev, lease: leader.lease)
    }

    private func addingPrefix(_ put: PutRequest) -> PutRequest {
        var put = put
        if !put.key.isEmpty { put.key = prefix + put.key }
        return put
    }

    private func addingPrefix(_ delete: DeleteRangeRequest) -> DeleteRangeRequest {
        var delete = delete
        (delete.key, delete.rangeEnd) = addingPrefix(delete.key, delete.rangeEnd)
        return delete
    }

    private func addingPrefix(_ txn: TxnRequest) -> TxnRequest {
        var txn = txn
        for i in txn.compare.indices {
            (txn.compare[i].key, txn.compare[i].rangeEnd) = addingPrefix(txn.compare[i].key, txn.compare[i].rangeEnd)
        }
        txn.success = txn.success.map(addingPrefix)
        txn.failure = txn.failure.map(addingPrefix)
        return txn
    }

    private func addingPrefix(_ operation: RequestOp) -> RequestOp {
        switch operation.request {
        case .requestRange(let range): RequestOp(request: .requestRange(addingPrefix(range)))
        case .requestPut(let put): RequestOp(request: .requestPut(addingPrefix(put)))
        case .requestDeleteRange(let delete): RequestOp(request: .requestDeleteRange(addingPrefix(delete)))
        case .requestTxn(let txn): RequestOp(request: .requestTxn(addingPrefix(txn)))
        case nil: operation
        }
    }

    private func addingPrefix(_ watch: WatchRequest) -> WatchRequest {
        guard case .createRequest(var create) = watch.requestUnion else { return watch }
        // An empty watch key means the smallest key, so it gets the prefix too.
        create.key = prefix + create.key
        if !create.rangeEnd.isEmpty { create.rangeEnd = create.rangeEnd == [0] ? prefixEnd : prefix + create.rangeEnd }
        return WatchRequest(requestUnion: .createRequest(create))
    }

    // MARK: Removing the prefix

    private func removingPrefix(_ leader: LeaderKey) -> LeaderKey {
        let (name, key) = (leader.name.dropFirst(prefix.count), leader.key.dropFirst(prefix.count))
        return LeaderKey(name: Array(name), key: Array(key), rev: leader.rev, lease: leader.lease)
    }

    private func removingPrefix(_ pair: Protobuf.KeyValue) -> Protobuf.KeyValue {
        var pair = pair
        if pair.key.starts(with: prefix) { pair.key.removeFirst(prefix.count) }
        return pair
    }

    private func removingPrefix(_ response: RangeResponse) -> RangeResponse {
        var response = response
        response.kvs = response.kvs.map(removingPrefix)
        return response
    }

    private func removingPrefix(_ response: PutResponse) -> PutResponse {
        var response = response
        response.prevKv = response.prevKv.map(removingPrefix)
        return response
    }

    private func removingPrefix(_ response: DeleteRangeResponse) -> DeleteRangeResponse {
        var response = response
        response.prevKvs = response.prevKvs.map(removingPrefix)
        return response
    }

    private func removingPrefix(_ response: TxnResponse) -> TxnResponse {
        var response = response
        response.responses = response.responses.map { operation in
            switch operation.response {
            case .responseRange(let range): ResponseOp(response: .responseRange(removingPrefix(range)))
            case .responsePut(let put): ResponseOp(response: .responsePut(removingPrefix(put)))
            case .responseDeleteRange(let delete): ResponseOp(response: .responseDeleteRange(removingPrefix(delete)))
            case .responseTxn(let txn): ResponseOp(response: .responseTxn(removingPrefix(txn)))
            case nil: operation
            }
        }
        return response
    }
}
