// Starts the trace spans of calls.

import GRPC
import Linux
import Primitives
import Replica
import Transport

struct CallTracing {
    let tracer: Tracer?
    private let member: Replica
    private let server: HTTPServer

    init(tracer: Tracer?, member: Replica, server: HTTPServer) {
        self.tracer = tracer
        self.member = member
        self.server = server
    }

    func traced(_ method: String, _ caller: Caller, _ message: RawSpan, _ reply: Reply) -> Reply {
        guard let tracer, let span = begin(method, caller) else { return reply }
        return .intercepted(TracedCall(tracer, member, span, TracedOperation(method, message), reply))
    }

    /// Returns nil if the stream is not sampled.
    func traced(_ stream: any StreamHandler, _ method: String, _ caller: Caller) -> TracedStream? {
        guard let tracer, let span = begin(method, caller) else { return nil }
        return TracedStream(stream, method, tracer, span)
    }

    private func begin(_ method: String, _ caller: Caller) -> TraceSpan? {
        tracer?.begin(method, within: caller.traceParent, caller.call.flatMap { server.peer(of: $0) }, at: member.loop.now)
    }
}
