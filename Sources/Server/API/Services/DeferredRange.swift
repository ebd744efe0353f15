// A large range request that is postponed because the current loop iteration has used up its budget for large ranges. It is queued with the
// long reads, round-robin by connection, and later served in one step. A put therefore waits for at most one large range, however many
// clients send them.

import GRPC
import Primitives
import Replica
import StateMachine
import Transport

final class DeferredRange: IncrementalWork {
    /// Smaller ranges are cheaper to serve than to defer.
    private static let pairsMin = 64

    private unowned let service: KVService
    private let caller: Caller
    private let message: Bytes
    private let reply: Reply

    /// Returns nil if the range is too small to defer, or if too many bytes are waiting already.
    init?(_ service: KVService, _ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        guard reply.call != nil, service.waiters.waitingBytes + message.byteCount <= AppliedIndexWaiters.waitingBytesMax,
            service.member.state.keysVisited(byRange: message) >= DeferredRange.pairsMin
        else { return nil }
        service.waiters.waitingBytes += message.byteCount
        self.service = service
        self.caller = caller
        self.message = Bytes(message)
        self.reply = reply
    }

    var connection: Int32 { reply.call?.connection ?? -1 }

    func runStep() -> Bool {
        let message = message
        service.waiters.waitingBytes -= message.count
        service.serveRangeNow(caller, message.rawSpan, reply)
        return false
    }
}
