// A traced unary call. Its span has a child for the operation, whose children are the phases that the response waited for. For a write
// these are queueing, the local WAL sync, the quorum and applying; for a read, the ReadIndex round.

import GRPC
import Linux
import Primitives
import Replica

final class TracedCall: CallInterceptor {
    let reply: Reply
    private let tracer: Tracer
    private let member: Replica
    private var span: TraceSpan
    private var work: TraceSpan?
    private let isLinearizableRead: Bool

    init(_ tracer: Tracer, _ member: Replica, _ span: TraceSpan, _ work: TracedOperation?, _ reply: Reply) {
        self.tracer = tracer
        self.member = member
        self.span = span
        isLinearizableRead = work?.isLinearizableRead ?? false
        if let work {
            self.work = tracer.childSpan(work.name, of: span, from: span.start)
            self.work?.attributes = work.attributes
        }
        self.reply = reply
    }

    private func addPhaseSpan(_ name: String, _ start: UInt64, _ end: UInt64) {
        guard end > start else { return }
        tracer.finish(tracer.childSpan(name, of: work ?? span, from: start, to: end))
    }

    func willRead() { if isLinearizableRead, !member.reads.areLocal { addPhaseSpan("agreement", span.start, Linux.Clock.monotonic()) } }

    func applied(hasChanges: Bool) {
        let now = Linux.Clock.monotonic()
        let committed = max(member.loop.now, span.start, member.wal.lastSync.ended)
        if let disk = member.wal.syncInterval(since: span.start) {
            addPhaseSpan("queue", span.start, disk.begin)
            addPhaseSpan("log", disk.begin, disk.end)
            addPhaseSpan("majority", disk.end, committed)
        } else {
            addPhaseSpan("majority", span.start, committed)
        }
        addPhaseSpan("apply", committed, now)
    }

    func end(responseBytes: Int, _ failure: GRPCStatus?) {
        let now = Linux.Clock.monotonic()
        if var work {
            work.end = now
            work.failure = failure?.message
            tracer.finish(work)
        }
        span.end = now
        span.note(failure ?? .ok)
        tracer.finish(span)
    }
}

extension TraceSpan {
    /// Records the call's final status.
    mutating func note(_ status: GRPCStatus) {
        attributes.append(("rpc.response.status_code", .text(status.codeInTraces)))
        if status.isFaultOfServer { failure = status.message }
    }
}
