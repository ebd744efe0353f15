// Applies lease requests from the log.

import GRPC
import MVCC
import Primitives
import Protobuf

extension StateMachine {
    func applyLeaseGrant(
        _ request: LeaseGrantRequest, _ isAwaited: Bool, _ output: inout Bytes
    ) throws(GRPCStatus) {
        if alarms.isCorrupt { throw EtcdError.corrupt }
        if alarms.isOutOfSpace { throw EtcdError.noSpace }
        let ttl = try lessor.grant(LeaseID(request.id), ttl: request.ttl, now: clock.now, into: &kv.batch)
        guard isAwaited else { return }
        header.append(revision: kv.currentRevision, term: raftTerm, to: &output)
        ResponseFieldWriter.number(0x10, UInt64(bitPattern: request.id), &output)
        ResponseFieldWriter.number(0x18, UInt64(bitPattern: ttl), &output)
    }

    /// Deletes the keys of the lease in byte order in a single transaction. The order affects the hash.
    func applyLeaseRevoke(
        _ request: LeaseRevokeRequest, _ identity: AuthIdentity, _ isAwaited: Bool, _ output: inout Bytes
    ) throws(GRPCStatus) -> ApplyResult.SideEffect {
        if alarms.isCorrupt { throw EtcdError.corrupt }
        let lease = LeaseID(request.id)
        try authoriseLeaseKeys(lease, .write, identity)
        guard lessor.contains(lease) else { throw EtcdError.leaseNotFound }
        kv.beginWrite()
        deleteKeys(of: lease)
        attachLeases()
        kv.endWrite()
        lessor.remove(lease, into: &kv.batch)
        appendEmptyResponse(isAwaited, &output)
        return .leaseRevoked(lease)
    }

    private func deleteKeys(of lease: LeaseID) {
        guard let keys = lessor.keys(of: lease) else { return }
        kv.reserveCapacity(forDeleting: keys.count)
        let none: Bytes = []
        for key in keys.all { _ = kv.deleteRange(key.rawSpan, none.rawSpan) }
    }

    func applyLeaseCheckpoint(_ request: LeaseCheckpointRequest, _ isAwaited: Bool, _ output: inout Bytes) {
        for checkpoint in request.checkpoints {
            lessor.checkpoint(
                LeaseID(checkpoint.id), remainingTTL: checkpoint.remainingTTL, now: clock.now, into: &kv.batch)
        }
        appendEmptyResponse(isAwaited, &output)
    }
}
