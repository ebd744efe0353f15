// The requests of simulated clients whose history is checked for linearizability.

import MVCC
import Primitives
import Protobuf
import StateMachine

/// An operation on one of a few keys that nothing else touches, so that its history can be checked. Every value is written only
/// once, and each write returns the previous value.
struct RegisterCommand: Equatable {
    enum Operation: Equatable {
        case read
        case write(UInt64)
        case delete
        case compareAndSwap(expected: UInt64, new: UInt64)
    }

    static let keys = 5

    var id: UInt64
    var key: Int
    var operation: Operation

    var keyBytes: Bytes { [0x72, 0x30 + UInt8(key)] }

    /// No two writes have the same bytes, so that they can be recognized in the log. A deletion's range contains only its key.
    var request: (method: MethodDescriptor, bytes: Bytes) {
        switch operation {
        case .read: return (RPC.KV.range, RangeRequest(key: keyBytes).encoded())
        case .write(let value): return (RPC.KV.put, PutRequest(key: keyBytes, value: bigEndian(value), prevKv: true).encoded())
        case .delete:
            return (RPC.KV.deleteRange, DeleteRangeRequest(key: keyBytes, rangeEnd: keyBytes + bigEndian(id), prevKv: true).encoded())
        case .compareAndSwap(let expected, let new):
            let compare =
                expected == 0
                ? Compare(result: .equal, target: .version, key: keyBytes, targetUnion: .version(0))
                : Compare(result: .equal, target: .value, key: keyBytes, targetUnion: .value(bigEndian(expected)))
            let txn = TxnRequest(
                compare: [compare],
                success: [RequestOp(request: .requestPut(PutRequest(key: keyBytes, value: bigEndian(new))))],
                failure: [RequestOp(request: .requestRange(RangeRequest(key: keyBytes)))])
            return (RPC.KV.txn, txn.encoded())
        }
    }

    /// The effect of an operation on a value, without concurrency. 0 means that there is no value.
    static func perform(_ operation: Operation, on value: UInt64) -> (after: UInt64, result: RegisterOutcome) {
        switch operation {
        case .read: (value, RegisterOutcome(value: value, succeeded: true))
        case .write(let new): (new, RegisterOutcome(value: value, succeeded: true))
        case .delete: (0, RegisterOutcome(value: value, succeeded: value != 0))
        case .compareAndSwap(let expected, let new):
            value == expected
                ? (new, RegisterOutcome(value: value, succeeded: true)) : (value, RegisterOutcome(value: value, succeeded: false))
        }
    }

    /// Decodes the outcome and revision from a server's response.
    func outcome(_ reply: Bytes) throws -> (RegisterOutcome, revision: Int64) {
        func value(_ pair: KeyValue?) -> UInt64 { pair.flatMap { bigEndianNumber($0.value.rawSpan) } ?? 0 }
        switch operation {
        case .read:
            let response = try RangeResponse(decoding: reply)
            return (RegisterOutcome(value: value(response.kvs.first), succeeded: true), response.header?.revision ?? 0)
        case .write:
            let response = try PutResponse(decoding: reply)
            return (RegisterOutcome(value: value(response.prevKv), succeeded: true), response.header?.revision ?? 0)
        case .delete:
            let response = try DeleteRangeResponse(decoding: reply)
            return (RegisterOutcome(value: value(response.prevKvs.first), succeeded: response.deleted == 1), response.header?.revision ?? 0)
        case .compareAndSwap(let expected, _):
            let response = try TxnResponse(decoding: reply)
            var found = expected
            if !response.succeeded, case .responseRange(let range)? = response.responses.first?.response { found = value(range.kvs.first) }
            return (RegisterOutcome(value: found, succeeded: response.succeeded), response.header?.revision ?? 0)
        }
    }
}

/// The result of an operation: the value it found, and whether it took effect.
struct RegisterOutcome: Equatable {
    var value: UInt64
    var succeeded: Bool
}
