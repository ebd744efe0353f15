// Starts trace spans for calls over gRPC and through the JSON gateway.

import GRPC
import Linux
import Primitives
import Replica
import Transport

package struct CallTracing {
    let tracer: Tracer?
    private let member: Replica
    private let server: HTTPServer

    init(tracer: Tracer?, member: Replica, server: HTTPServer) {
        self.tracer = tracer
        self.member = member
        self.server = server
    }

    func traced(_ method: String, _ context: CallContext, _ message: RawSpan) -> Reply {
        traced(tracer?.begin(method, context, at: member.loop.now), method, message, .call(context.call))
    }

    /// Traces a unary call through the JSON gateway.
    package func traced(_ method: String, _ caller: Caller, _ message: RawSpan, _ reply: Reply) -> Reply {
        traced(begin(method, caller), method, message, reply)
    }

    private func traced(_ span: TraceSpan?, _ method: String, _ message: RawSpan, _ reply: Reply) -> Reply {
        guard let tracer, let span else { return reply }
        return .intercepted(TracedCall(tracer, member, span, TracedOperation(method, message), reply))
    }

    private func begin(_ method: String, _ caller: Caller) -> TraceSpan? {
        tracer?.begin(method, within: caller.traceParent, caller.call.flatMap { server.peer(of: $0) }, at: member.loop.now)
    }

    func traced(_ stream: any StreamHandler, _ method: String, _ context: CallContext, _ outlet: GRPCOutlet) -> any StreamHandler {
        guard let tracer, let span = tracer.begin(method, context, at: member.loop.now) else { return stream }
        let traced = TracedStream(stream, method, tracer, span)
        outlet.ended = { [weak traced] in traced?.ended($0) }
        return traced
    }

    /// Traces a stream through the JSON gateway. Returns nil if it is not sampled.
    package func traced(_ stream: any StreamHandler, _ method: String, _ caller: Caller) -> TracedStream? {
        guard let tracer, let span = begin(method, caller) else { return nil }
        return TracedStream(stream, method, tracer, span)
    }
}
