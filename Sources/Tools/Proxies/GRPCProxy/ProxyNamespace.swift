// --namespace shows clients of the proxy only the keys under a prefix, as if there were no others. The prefix is added to the keys
// of requests and removed from those of responses. Methods that cannot be confined to the prefix are refused.

import GRPC
import Primitives
import Protobuf

struct ProxyNamespace {
    let prefix: [UInt8]

    /// Nil without a prefix; then messages are neither decoded nor changed.
    init?(_ text: String) {
        if text.isEmpty { return nil }
        prefix = Array(text.utf8)
    }

    /// Methods whose keys are rewritten below, or that neither name keys nor change the cluster. Any other method is refused,
    /// including those added later. The proxy checks the requests of Alarm and LeaseRevoke as well. Compact changes no current key, and
    /// a Kubernetes API server needs it.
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

    /// The request to send to the member; nil when the method has no keys.
    func request(_ path: String, _ message: RawSpan) throws(WireError) -> [UInt8]? {
        switch path {
        case RPC.KV.range.path, RPC.KV.rangeStream.path: inside(try RangeRequest(decoding: message)).encoded()
        case RPC.KV.put.path: inside(try PutRequest(decoding: message)).encoded()
        case RPC.KV.deleteRange.path: inside(try DeleteRangeRequest(decoding: message)).encoded()
        case RPC.KV.txn.path: inside(try TxnRequest(decoding: message)).encoded()
        case RPC.Watch.watch.path: inside(try WatchRequest(decoding: message)).encoded()
        case RPC.Lock.lock.path: try changed(LockRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Lock.unlock.path: try changed(UnlockRequest.self, message) { $0.key = inside($0.key, []).key }
        case RPC.Election.campaign.path: try changed(CampaignRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Election.leader.path, RPC.Election.observe.path: try changed(LeaderRequest.self, message) { $0.name = prefix + $0.name }
        case RPC.Election.proclaim.path: try changed(ProclaimRequest.self, message) { $0.leader = $0.leader.map(inside) }
        case RPC.Election.resign.path: try changed(ResignRequest.self, message) { $0.leader = $0.leader.map(inside) }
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

    /// The response to send to the client.
    func response(_ path: String, _ message: RawSpan) throws(WireError) -> [UInt8]? {
        switch path {
        case RPC.KV.range.path: return outside(try RangeResponse(decoding: message)).encoded()
        case RPC.KV.rangeStream.path:
            var answer = try RangeStreamResponse(decoding: message)
            answer.rangeResponse = answer.rangeResponse.map(outside)
            return answer.encoded()
        case RPC.KV.put.path: return outside(try PutResponse(decoding: message)).encoded()
        case RPC.KV.deleteRange.path: return outside(try DeleteRangeResponse(decoding: message)).encoded()
        case RPC.KV.txn.path: return outside(try TxnResponse(decoding: message)).encoded()
        case RPC.Watch.watch.path:
            var answer = try WatchResponse(decoding: message)
            for i in answer.events.indices {
                answer.events[i].kv = answer.events[i].kv.map(outside)
                answer.events[i].prevKv = answer.events[i].prevKv.map(outside)
            }
            return answer.encoded()
        case RPC.Lease.leaseTimeToLive.path:
            var answer = try LeaseTimeToLiveResponse(decoding: message)
            answer.keys = answer.keys.filter { $0.starts(with: prefix) }.map { Array($0.dropFirst(prefix.count)) }
            return answer.encoded()
        case RPC.Lock.lock.path: return try changed(LockResponse.self, message) { $0.key = Array($0.key.dropFirst(prefix.count)) }
        case RPC.Election.campaign.path: return try changed(CampaignResponse.self, message) { $0.leader = $0.leader.map(outside) }
        case RPC.Election.leader.path, RPC.Election.observe.path:
            return try changed(LeaderResponse.self, message) { $0.kv = $0.kv.map(outside) }
        default: return nil
        }
    }

    // MARK: Adding the prefix

    /// An empty key without a range end stays empty, so that the member refuses it.
    private func inside(_ key: [UInt8], _ end: [UInt8]) -> (key: [UInt8], end: [UInt8]) {
        if key.isEmpty && end.isEmpty { return (key, end) }
        if end.isEmpty { return (prefix + key, end) }
        return (prefix + key, end == [0] ? behindAll : prefix + end)
    }

    /// The first key after all those with the prefix; "\0", which means everything, when there is none.
    private var behindAll: [UInt8] {
        var end = prefix
        while let last = end.popLast() {
            if last < 0xff { return end + [last + 1] }
        }
        return [0]
    }

    private func inside(_ range: RangeRequest) -> RangeRequest {
        var range = range
        (range.key, range.rangeEnd) = inside(range.key, range.rangeEnd)
        return range
    }

    private func inside(_ leader: LeaderKey) -> LeaderKey {
        LeaderKey(name: prefix + leader.name, key: inside(leader.key, []).key, rev: leader.rev, lease: leader.lease)
    }

    private func inside(_ put: PutRequest) -> PutRequest {
        var put = put
        if !put.key.isEmpty { put.key = prefix + put.key }
        return put
    }

    private func inside(_ delete: DeleteRangeRequest) -> DeleteRangeRequest {
        var delete = delete
        (delete.key, delete.rangeEnd) = inside(delete.key, delete.rangeEnd)
        return delete
    }

    private func inside(_ txn: TxnRequest) -> TxnRequest {
        var txn = txn
        for i in txn.compare.indices {
            (txn.compare[i].key, txn.compare[i].rangeEnd) = inside(txn.compare[i].key, txn.compare[i].rangeEnd)
        }
        txn.success = txn.success.map(inside)
        txn.failure = txn.failure.map(inside)
        return txn
    }

    private func inside(_ operation: RequestOp) -> RequestOp {
        switch operation.request {
        case .requestRange(let range): RequestOp(request: .requestRange(inside(range)))
        case .requestPut(let put): RequestOp(request: .requestPut(inside(put)))
        case .requestDeleteRange(let delete): RequestOp(request: .requestDeleteRange(inside(delete)))
        case .requestTxn(let txn): RequestOp(request: .requestTxn(inside(txn)))
        case nil: operation
        }
    }

    private func inside(_ watch: WatchRequest) -> WatchRequest {
        guard case .createRequest(var create) = watch.requestUnion else { return watch }
        // For a watch, an empty key means the first one.
        create.key = prefix + create.key
        if !create.rangeEnd.isEmpty { create.rangeEnd = create.rangeEnd == [0] ? behindAll : prefix + create.rangeEnd }
        return WatchRequest(requestUnion: .createRequest(create))
    }

    // MARK: Removing the prefix

    private func outside(_ leader: LeaderKey) -> LeaderKey {
        let (name, key) = (leader.name.dropFirst(prefix.count), leader.key.dropFirst(prefix.count))
        return LeaderKey(name: Array(name), key: Array(key), rev: leader.rev, lease: leader.lease)
    }

    private func outside(_ pair: Protobuf.KeyValue) -> Protobuf.KeyValue {
        var pair = pair
        if pair.key.starts(with: prefix) { pair.key.removeFirst(prefix.count) }
        return pair
    }

    private func outside(_ answer: RangeResponse) -> RangeResponse {
        var answer = answer
        answer.kvs = answer.kvs.map(outside)
        return answer
    }

    private func outside(_ answer: PutResponse) -> PutResponse {
        var answer = answer
        answer.prevKv = answer.prevKv.map(outside)
        return answer
    }

    private func outside(_ answer: DeleteRangeResponse) -> DeleteRangeResponse {
        var answer = answer
        answer.prevKvs = answer.prevKvs.map(outside)
        return answer
    }

    private func outside(_ answer: TxnResponse) -> TxnResponse {
        var answer = answer
        answer.responses = answer.responses.map { operation in
            switch operation.response {
            case .responseRange(let range): ResponseOp(response: .responseRange(outside(range)))
            case .responsePut(let put): ResponseOp(response: .responsePut(outside(put)))
            case .responseDeleteRange(let delete): ResponseOp(response: .responseDeleteRange(outside(delete)))
            case .responseTxn(let txn): ResponseOp(response: .responseTxn(outside(txn)))
            case nil: operation
            }
        }
        return answer
    }
}
