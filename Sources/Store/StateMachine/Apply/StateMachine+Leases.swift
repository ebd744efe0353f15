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
        _ request: LeaseRevokeRequest, _ identity: AuthIdentity, _ isAwaited: Bool, _ progress: inout ApplyProgress, _ output: inout Bytes
    ) throws(GRPCStatus) -> ApplyResult.SideEffect {
        let lease = LeaseID(request.id)
        if progress.phase == .checking {
            if alarms.isCorrupt { throw EtcdError.corrupt }
            try authoriseLeaseKeys(lease, .write, identity)
            guard let count = lessor.keys(of: lease)?.count else { throw EtcdError.leaseNotFound }
            beginWrite(&progress)
            kv.reserveCapacity(forDeleting: count)
        }
        if progress.phase == .changing, !deleteKeys(of: lease, &progress) { return .none }
        guard finishWrite(&progress) else { return .none }
        lessor.remove(lease, into: &kv.batch)
        appendEmptyResponse(isAwaited, &output)
        return .leaseRevoked(lease)
    }

    /// Returns true when all keys are deleted. They stay attached to the lease until `finishWrite`.
    private func deleteKeys(of lease: LeaseID, _ progress: inout ApplyProgress) -> Bool {
        guard let parts = lessor.keys(of: lease)?.parts else { unreachable("a lease exists until its revocation is applied") }
        while case let (part, slot) = progress.leaseKey, part < parts.count {
            if progress.budget.isSpent { return false }
            let key = parts[part][slot]
            _ = kv.deleteRange(key.rawSpan, RawSpan())
            progress.leaseKey = slot + 1 < parts[part].count ? (part, slot + 1) : (part + 1, 0)
            progress.budget.spend(1, kv.diskStalls)
        }
        return true
    }

    func applyLeaseCheckpoint(_ request: LeaseCheckpointRequest, _ isAwaited: Bool, _ output: inout Bytes) {
        for checkpoint in request.checkpoints {
            lessor.checkpoint(
                LeaseID(checkpoint.id), remainingTTL: checkpoint.remainingTTL, now: clock.now, into: &kv.batch)
        }
        appendEmptyResponse(isAwaited, &output)
    }
}
