// grpc.health.v1, for load balancers. The empty service name stands for the whole server.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

package final class HealthCheckService {
    private let member: Replica
    private(set) var isServing = true
    fileprivate var streams: [HealthWatchStream] = []

    init(member: Replica) {
        self.member = member
    }

    private var status: HealthPB.HealthCheckResponse { HealthPB.HealthCheckResponse(status: isServing ? .serving : .notServing) }

    func register(in methods: MethodTable) {
        methods.add("/grpc.health.v1.Health/Check", HealthPB.HealthCheckRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            guard request.service.isEmpty else { throw EtcdError.unknownHealthService }
            member.respond(reply, with: status)
        }
        // The response is a map from service names to statuses. Its only key is empty, and therefore left out.
        methods.add("/grpc.health.v1.Health/List") { [unowned self] _, _, reply in
            var (entry, response) = (Bytes(), Bytes())
            let value = status.encoded()
            entry.appendWire(2, message: value.rawSpan)
            response.appendWire(1, message: entry.rawSpan)
            member.respond(reply, .success(response))
        }
        methods.add(stream: "/grpc.health.v1.Health/Watch") { [unowned self] _, outlet in HealthWatchStream(self, outlet) }
    }

    /// Sets the serving status, and sends it to all Health.Watch streams if it has changed.
    package func setServing(_ serving: Bool) {
        guard serving != isServing else { return }
        isServing = serving
        for stream in streams { stream.sendStatus() }
    }
}

final class HealthWatchStream: StreamHandler {
    private let service: HealthCheckService
    private let outlet: any StreamOutlet
    private var isKnown = false
    private var isRegistered = false

    init(_ service: HealthCheckService, _ outlet: any StreamOutlet) {
        self.service = service
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard let request = try? HealthPB.HealthCheckRequest(decoding: message) else {
            return outlet.finish(EtcdError.undecodableRequest("grpc.health.v1.HealthCheckRequest"))
        }
        isKnown = request.service.isEmpty
        // A health stream has one request and many responses. A second request replaces the first.
        if !isRegistered { service.streams.append(self) }
        isRegistered = true
        sendStatus()
    }

    func sendStatus() {
        let response = HealthPB.HealthCheckResponse(
            status: !isKnown ? .serviceUnknown : service.isServing ? .serving : .notServing)
        _ = outlet.send { response.append(to: &$0) }
    }

    func halfClosed() {}
    func writable() {}

    func cancelled() { service.streams.removeAll { $0 === self } }
}
