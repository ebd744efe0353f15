// Samples calls and creates their spans. As in etcd, a caller's trace context decides whether its call is sampled. Other calls are sampled
// at the configured rate per million.

import Linux
import Primitives
import Transport

package final class Tracer {
    package struct Settings: Sendable, Equatable {
        package var address = "localhost:4317"
        package var service = "etcd"
        package var instance = ""
        package var perMillion = 0

        package init() {}
    }

    /// The request header that carries the caller's trace context.
    package static let header = "traceparent"

    package let exporter: TraceExporter
    private var random: SeededRandom
    private let perMillion: UInt64
    private let wallAhead = Linux.Clock.wall() &- Linux.Clock.monotonic()

    package init(_ settings: Settings, _ loop: EventLoop, report: @escaping (String, [(String, String)]) -> Void) {
        var resource: TraceAttributes = [("service.name", .text(settings.service))]
        if !settings.instance.isEmpty { resource.append(("service.instance.id", .text(settings.instance))) }
        exporter = TraceExporter(to: settings.address, as: resource, loop, report: report)
        perMillion = UInt64(max(0, settings.perMillion))
        var system = SystemRandomNumberGenerator()
        random = SeededRandom(seed: system.next())
        report("distributed tracing enabled", [("address", settings.address), ("sampling-rate", "\(settings.perMillion)")])
    }

    /// Starts the span of a call. Returns nil if the call is not sampled.
    /// `header`: the caller's `traceparent` header, if any.
    func begin(_ method: String, within header: Bytes?, _ peer: @autoclosure () -> PeerIdentity?, at start: UInt64) -> TraceSpan? {
        let caller = header.flatMap(TraceContext.init)
        if let caller {
            guard caller.isSampled else { return nil }
        } else if perMillion == 0 || random.next() % 1_000_000 >= perMillion {
            return nil
        }
        let name = method.drop { $0 == "/" }
        var span = TraceSpan(
            trace: caller?.trace ?? TraceID(high: random.next(), low: random.next() | 1), id: newID(), parent: caller?.span ?? 0,
            isParentRemote: caller != nil, name: String(name), kind: .server, start: start)
        span.attributes = [("rpc.system.name", .text("grpc")), ("rpc.method", .text(String(name)))]
        guard let peer = peer() else { return span }
        span.attributes.append(("client.address", .text(peer.host)))
        if let port = peer.address.split(separator: ":").last.flatMap({ Int64($0) }) {
            span.attributes.append(("client.port", .integer(port)))
        }
        return span
    }

    func childSpan(_ name: String, of whole: TraceSpan, from start: UInt64, to end: UInt64 = 0) -> TraceSpan {
        TraceSpan(trace: whole.trace, id: newID(), parent: whole.id, name: name, start: start, end: end)
    }

    private func newID() -> UInt64 { random.next() | 1 }

    func finish(_ span: TraceSpan) { exporter.add(span.encoded(wallAhead: wallAhead)) }

    package func close() { exporter.close() }
}
