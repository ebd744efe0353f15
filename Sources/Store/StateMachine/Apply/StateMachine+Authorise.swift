// Decides who may make which kind of request (docs/spec/requests.md#users). The API calls these functions before it proposes, and
// the state machine calls them again when it applies. With authentication off they return at once.

import GRPC
import MVCC
import Primitives
import Protobuf

extension StateMachine {
    package func authoriseRange(_ request: borrowing RangeRequestView, _ identity: AuthIdentity) throws(GRPCStatus) {
        try auth.check(identity, .read, key: request.key, rangeEnd: request.rangeEnd)
    }

    package func authorisePut(_ request: borrowing PutRequestView, _ identity: AuthIdentity) throws(GRPCStatus) {
        guard auth.isEnabled else { return }
        try authorisePut(
            identity, key: request.key, lease: LeaseID(request.lease), wantsPrevious: request.prevKv)
    }

    package func authoriseDeleteRange(
        _ request: borrowing DeleteRangeRequestView, _ identity: AuthIdentity
    ) throws(GRPCStatus) {
        guard auth.isEnabled else { return }
        try auth.check(identity, .write, key: request.key, rangeEnd: request.rangeEnd)
        if request.prevKv { try auth.check(identity, .read, key: request.key, rangeEnd: request.rangeEnd) }
    }

    private func authorisePut(
        _ identity: AuthIdentity, key: RawSpan, lease: LeaseID, wantsPrevious: Bool
    ) throws(GRPCStatus) {
        let none: Bytes = []
        try auth.check(identity, .write, key: key, rangeEnd: none.rawSpan)
        // The key will be deleted together with all other keys of the lease, so the caller must be allowed to write those as well.
        if lease != .none { try authoriseLeaseKeys(lease, .write, identity) }
        if wantsPrevious { try auth.check(identity, .read, key: key, rangeEnd: none.rawSpan) }
    }

    /// Throws unless the caller has `access` to every key attached to the lease. An unknown lease, or one without keys, always passes.
    /// So does root, even with an outdated auth revision.
    package func authoriseLeaseKeys(
        _ lease: LeaseID, _ access: AuthStore.Access, _ identity: AuthIdentity
    ) throws(GRPCStatus) {
        guard auth.isEnabled, !auth.isRoot(identity), let keys = lessor.keys(of: lease), !keys.isEmpty else { return }
        if let allowed = try auth.restriction(identity, access), !keys.areAll(in: allowed) { throw EtcdError.permissionDenied }
    }

    /// Keeping a lease alive needs a valid user who may write its keys.
    package func authoriseLeaseRenewal(_ lease: LeaseID, _ identity: AuthIdentity) throws(GRPCStatus) {
        try auth.checkUser(identity)
        try authoriseLeaseKeys(lease, .write, identity)
    }

    package func authoriseLeaseRevoke(_ lease: LeaseID, _ identity: AuthIdentity) throws(GRPCStatus) {
        try authoriseLeaseRenewal(lease, identity)
    }

    package func authoriseTimeToLive(_ lease: LeaseID, withKeys: Bool, _ identity: AuthIdentity) throws(GRPCStatus) {
        try auth.checkUser(identity)
        if withKeys { try authoriseLeaseKeys(lease, .read, identity) }
    }

    /// Checks permissions for all compares of a transaction, and all operations of both branches. Before proposing, everything is checked.
    /// With `atApply`, the cluster's rules apply. Ranges are always checked (docs/spec/apply.md#logged-ranges).
    package func authoriseTxn(_ request: RawSpan, _ identity: AuthIdentity, atApply: Bool) throws(GRPCStatus) {
        guard auth.isEnabled else { return }
        try authoriseTxn(request, identity, isFull: !atApply || auth.rules.checksNestedTransactions)
    }

    private func authoriseTxn(_ request: RawSpan, _ identity: AuthIdentity, isFull: Bool) throws(GRPCStatus) {
        do {
            let txn = try TxnRequestView(decoding: request)
            var compares = txn.compare.makeIterator()
            while let bytes = compares.next() {
                let compare = try CompareView(decoding: bytes)
                try auth.check(identity, .read, key: compare.key, rangeEnd: compare.rangeEnd)
            }
            try authorise(txn.success, identity, isFull: isFull)
            try authorise(txn.failure, identity, isFull: isFull)
        } catch let status as GRPCStatus {
            throw status
        } catch {
            throw EtcdError.undecodableRequest("\(error)")
        }
    }

    private func authorise(_ operations: borrowing RepeatedPayloads, _ identity: AuthIdentity, isFull: Bool) throws {
        var list = operations.makeIterator()
        while let bytes = list.next() {
            let operation = try RequestOpView(decoding: bytes)
            switch operation.requestField {
            case 1:
                try authoriseRange(try RangeRequestView(decoding: operation.requestRange), identity)
            case 2:
                let put = try PutRequestView(decoding: operation.requestPut)
                try authorisePut(
                    identity, key: put.key, lease: isFull ? LeaseID(put.lease) : .none,
                    wantsPrevious: isFull && put.prevKv)
            case 3:
                try authoriseDeleteRange(try DeleteRangeRequestView(decoding: operation.requestDeleteRange), identity)
            case 4 where isFull:
                try authoriseTxn(operation.requestTxn, identity, isFull: true)
            default:
                break
            }
        }
    }
}
