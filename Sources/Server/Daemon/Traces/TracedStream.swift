// A streaming call that is traced, from its first message to its end. What the client asks for on the way has spans of its own.

import GRPC
import Linux
import Primitives
import Transport

final class TracedStream: StreamHandler, ServiceStream {
    private let stream: any ServiceStream
    private let method: String
    private let tracer: Tracer
    private var span: TraceSpan
    private var status = GRPCStatus.ok

    init(_ stream: any ServiceStream, _ method: String, _ tracer: Tracer, _ span: TraceSpan) {
        self.stream = stream
        self.method = method
        self.tracer = tracer
        self.span = span
    }

    deinit {
        span.end = Linux.Clock.monotonic()
        span.note(status)
        tracer.finish(span)
    }

    /// The server has ended it.
    func ended(_ status: GRPCStatus) { self.status = status }

    func message(_ message: RawSpan) {
        let start = Linux.Clock.monotonic()
        let work = TracedWork(method, message)
        stream.message(message)
        guard let work else { return }
        var part = tracer.part(work.name, of: span, from: start, to: Linux.Clock.monotonic())
        part.attributes = work.attributes
        tracer.finish(part)
    }

    func halfClosed() { stream.halfClosed() }

    func cancelled() {
        status = GRPCStatus(.cancelled)
        stream.cancelled()
    }

    func writable() { stream.writable() }
}
