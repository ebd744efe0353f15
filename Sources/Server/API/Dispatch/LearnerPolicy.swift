// The calls that a learner serves. It refuses all others with the error that makes etcd's clients try another endpoint.

import Compatibility
import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine

struct LearnerPolicy {
    let member: Replica

    /// Whether this member refuses to open a stream.
    func refuses(stream method: String) -> Bool {
        guard member.raft.isLearner else { return false }
        switch method {
        case "/etcdserverpb.Maintenance/Snapshot": return false
        case "/etcdserverpb.Watch/Watch", "/etcdserverpb.KV/RangeStream": return !member.settings.isReadReplica
        default: return true
        }
    }

    /// The error with which this member refuses a unary call, or nil.
    func refusal(_ method: String, _ message: RawSpan, _ caller: Caller) -> GRPCStatus? {
        guard member.raft.isLearner else { return nil }
        let status = caller.expectsLaterLearnerRefusal ? EtcdError.notSupportedForLearner : refusal
        do throws(GRPCStatus) { return try serves(method, message) ? nil : status } catch { return error }
    }

    /// Go's clients resume a watch elsewhere only after UNAVAILABLE, and retry other calls only after the code of their own release.
    var refusal: GRPCStatus {
        let status = EtcdError.notSupportedForLearner
        return member.compatibilityVersion.version > ClusterVersion(3, 5) ? status : GRPCStatus(.unavailable, status.message)
    }

    private func serves(_ method: String, _ message: RawSpan) throws(GRPCStatus) -> Bool {
        let isReplica = member.settings.isReadReplica
        switch method {
        case "/etcdserverpb.Maintenance/Status": return true
        case "/etcdserverpb.Auth/Authenticate": return isReplica
        case "/etcdserverpb.KV/Range": return isReplica ? true : try decodeRequest(RangeRequest.self, message).serializable
        case "/etcdserverpb.KV/Txn": return isReplica ? try isReadOnly(txn: message) : false
        default: return false
        }
    }

    /// Judges the same bytes that `KVService` executes: re-encoding a request with redundant fields may change its meaning.
    private func isReadOnly(txn message: RawSpan) throws(GRPCStatus) -> Bool {
        if let txn = try CheckedTxn(message, operationsMax: member.settings.maxTxnOperations) { return txn.facts.isReadOnly }
        let plain = try decodeRequest(TxnRequest.self, message).encoded()
        return try isReadOnly(txn: plain.rawSpan)
    }
}
