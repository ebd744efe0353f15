// Evaluates a transaction's compares over many keys incrementally, scheduled with the long reads, and then resumes the transaction.

import GRPC
import MVCC
import Primitives
import Replica
import Transport

final class TxnCompareJob: IncrementalWork {
    private static let keysAtATime = 300

    private unowned let member: ReplicaServer
    private unowned let waiters: AppliedIndexWaiters
    private let message: Bytes
    private let compares: IncrementalCompareEvaluator
    private let done: (RawSpan, IncrementalCompareEvaluator) -> Void
    let connection: Int32

    init(
        _ member: ReplicaServer, _ waiters: AppliedIndexWaiters, _ call: ServerCall?, _ message: RawSpan,
        _ done: @escaping (RawSpan, IncrementalCompareEvaluator) -> Void
    ) throws(GRPCStatus) {
        guard waiters.waitingBytes + message.byteCount <= AppliedIndexWaiters.waitingBytesMax else { throw EtcdError.tooManyRequests }
        waiters.waitingBytes += message.byteCount
        self.member = member
        self.waiters = waiters
        self.message = Bytes(message)
        self.done = done
        compares = IncrementalCompareEvaluator(self.message)
        connection = call?.connection ?? -1
    }

    func runStep() -> Bool {
        guard compares.step(member.state.kv, budget: Self.keysAtATime) else { return true }
        let message = message
        waiters.waitingBytes -= message.count
        done(message.rawSpan, compares)
        return false
    }
}
