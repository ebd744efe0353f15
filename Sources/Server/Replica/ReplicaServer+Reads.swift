// Linearizable reads. `PendingReads` decides their order; this part keeps the waiting callers and counts them.

import GRPC
import Primitives
import Raft
import ReplicaCore

extension ReplicaServer {
    private static let waitingMax = 100_000
    private static let retryInterval: UInt64 = 500_000_000

    @inline(__always)
    package var canReadLocally: Bool { core.canReadLocally }

    /// Runs `body` once the applied state includes everything that was acknowledged before this call, or with an error.
    package func linearizable(_ body: @escaping (GRPCStatus?) -> Void) {
        guard !isStopped, !isRemovedFromCluster else { return body(EtcdError.stopped) }
        if canReadLocally { return body(nil) }
        guard core.reads.waitingCount < ReplicaServer.waitingMax else { return body(EtcdError.tooManyRequests) }
        core.reads.add((loop.now, body))
        loop.iterateAgain()
    }

    /// Like `linearizable`, but retries after a leader change. For lease calls, which clients expect to survive an election.
    package func linearizableAcrossElections(_ body: @escaping (GRPCStatus?) -> Void) {
        let deadline = loop.now + settings.requestTimeout
        func attempt() {
            linearizable { [loop] failure in
                if failure == EtcdError.leaderChanged, loop.now < deadline { attempt() } else { body(failure) }
            }
        }
        attempt()
    }

    func requestReadIndex() {
        for read in core.requestReadIndex(id: readIDs.next(), now: loop.now) { read.body(nil) }
    }

    func confirmed(_ responses: [ReadState]) {
        for response in responses { core.reads.confirm(response, now: loop.now) }
        runConfirmedReads()
        requestReadIndex()
    }

    func runConfirmedReads() { run(core.reads.takeReady(applied: state.appliedIndex)) }

    func run(_ ready: [PendingReads.ConfirmedBatch]) {
        for group in ready {
            // The first read of a group has waited longest.
            if let first = group.reads.first {
                noteSlowRead(started: first.started, asked: group.asked, confirmed: group.confirmed)
            }
            for read in group.reads { read.body(nil) }
        }
    }

    func failInFlightReads(_ status: GRPCStatus) {
        let failed = core.reads.takeInFlight()
        metrics.readIndexesFailed += UInt64(failed.count)
        for read in failed { read.body(status) }
    }

    func failReads(_ status: GRPCStatus) {
        failInFlightReads(status)
        for read in core.reads.takeAll() { read.body(status) }
    }

    @discardableResult
    func retryReads(askedBefore moment: UInt64) -> [Bytes] {
        core.reads.retry(&core.raft, askedBefore: moment, now: loop.now) { readIDs.next() }
    }

    /// Called at every heartbeat. Retries ReadIndex requests whose responses may have been lost, and fails reads that have timed out.
    func expireReads(_ now: UInt64) {
        for read in core.reads.takeExpired(before: now - min(now, settings.requestTimeout)) {
            read.body(timeoutReason(started: read.started))
        }
        for token in retryReads(askedBefore: now - min(now, ReplicaServer.retryInterval)) {
            metrics.slowReadIndexes += 1
            warn(
                "waiting for ReadIndex response took too long, retrying",
                [
                    ("sent-request-id", Hexadecimal.encode(token)),
                    ("retry-timeout", RequestLogFormat.duration(ReplicaServer.retryInterval)),
                ])
        }
    }
}
