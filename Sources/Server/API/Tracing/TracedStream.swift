// A traced streaming call, from its first message to its end. Each request on the stream gets a child span.

import GRPC
import Linux
import Primitives
import Transport

final class TracedStream: StreamHandler {
    private let stream: any StreamHandler
    private let method: String
    private let tracer: Tracer
    private var span: TraceSpan
    private var status = GRPCStatus.ok

    init(_ stream: any StreamHandler, _ method: String, _ tracer: Tracer, _ span: TraceSpan) {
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

    /// Records the status with which the server ended the stream.
    func ended(_ status: GRPCStatus) { self.status = status }

    func message(_ message: RawSpan) {
        let start = Linux.Clock.monotonic()
        let work = TracedOperation(method, message)
        stream.message(message)
        guard let work else { return }
        var part = tracer.childSpan(work.name, of: span, from: start, to: Linux.Clock.monotonic())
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
