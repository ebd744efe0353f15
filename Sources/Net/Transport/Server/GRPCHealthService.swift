// grpc.health.v1: reports whether the server, or one of its services, is serving. Watch streams changes as they happen. The two messages
// have one field each, so they are encoded and decoded here without the generated code.

import GRPC
import Primitives

package final class GRPCHealthService {
    package enum Status: UInt8, Sendable {
        case unknown = 0
        case serving = 1
        case notServing = 2
        /// Used only by Watch, for services that are not registered.
        case serviceUnknown = 3
    }

    private let server: HTTPServer
    private var statuses: [String: Status] = ["": .serving]
    private var watchers: [Watcher] = []

    package init(server: HTTPServer) { self.server = server }

    package func register(in router: GRPCRouter) {
        router.unary("/grpc.health.v1.Health/Check") { [self] context, message in check(context.call, message) }
        router.stream("/grpc.health.v1.Health/Watch") { [self] in Watcher(self, $0.call) }
    }

    /// Sets the status of a service; the empty name stands for the whole server. Call it on the server's loop.
    package func set(_ status: Status, for service: String = "") {
        statuses[service] = status
        for watcher in watchers where watcher.service == service { watcher.sendStatus(status) }
    }

    private func check(_ call: ServerCall, _ message: RawSpan) {
        do throws(GRPCStatus) {
            guard let status = statuses[try serviceName(message)] else { throw EtcdError.unknownHealthService }
            server.reply(call) { GRPCHealthService.append(status, to: &$0) }
        } catch {
            server.finish(call, error)
        }
    }

    fileprivate static func append(_ status: Status, to output: inout [UInt8]) {
        if status != .unknown { output.append(contentsOf: [0x08, status.rawValue]) }
    }

    /// Reads the service's name, which is field 1 of HealthCheckRequest. Other fields are skipped.
    fileprivate func serviceName(_ message: RawSpan) throws(GRPCStatus) -> String {
        var name = ""
        var at = 0
        func varint() throws(GRPCStatus) -> UInt64 {
            var value: UInt64 = 0
            for shift in stride(from: UInt64(0), to: 64, by: 7) {
                guard at < message.byteCount else { break }
                let byte = message[byte: at]
                at += 1
                value |= UInt64(byte & 0x7f) << shift
                if byte < 0x80 { return value }
            }
            throw EtcdError.undecodableRequest("malformed HealthCheckRequest")
        }
        while at < message.byteCount {
            let tag = try varint()
            switch tag & 7 {
            case 0: _ = try varint()
            case 1: at += 8
            case 5: at += 4
            case 2:
                let length = try varint()
                guard length <= UInt64(message.byteCount - at) else {
                    throw EtcdError.undecodableRequest("malformed HealthCheckRequest")
                }
                let bytes = [UInt8](message.extracting(at..<at + Int(length)))
                at += Int(length)
                if tag >> 3 == 1 { name = String(decoding: bytes, as: UTF8.self) }
            default: throw EtcdError.undecodableRequest("malformed HealthCheckRequest")
            }
        }
        guard at == message.byteCount else { throw EtcdError.undecodableRequest("malformed HealthCheckRequest") }
        return name
    }

    private final class Watcher: StreamHandler {
        private let health: GRPCHealthService
        private let call: ServerCall
        private(set) var service: String?

        init(_ health: GRPCHealthService, _ call: ServerCall) { (self.health, self.call) = (health, call) }

        func message(_ message: RawSpan) {
            guard service == nil else { return }
            do throws(GRPCStatus) {
                let name = try health.serviceName(message)
                service = name
                health.watchers.append(self)
                sendStatus(health.statuses[name] ?? .serviceUnknown)
            } catch {
                health.server.finish(call, error)
            }
        }

        func sendStatus(_ status: Status) { health.server.send(call) { GRPCHealthService.append(status, to: &$0) } }

        // A health watch continues after the client half-closes the stream, until the client cancels it.
        func halfClosed() {}
        func writable() {}
        func cancelled() { health.watchers.removeAll { $0 === self } }
    }
}
