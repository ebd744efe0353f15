// The agent's gRPC service. It authenticates the caller, checks the addressee, and passes the request to the host's actor.

import AgentCore
import AgentProtocol
import GRPC
import Host
import Linux
import Planner
import Protobuf
import Transport

/// Used only on the event loop's thread.
final class AgentService {
    let server: HTTPServer
    private let mailbox: EventLoopMailbox
    private let agent: HostActor
    private let caFile: String
    private let pending = PendingAgentRequests()

    init(_ loop: EventLoop, _ agent: HostActor, caFile: String) {
        (server, mailbox, self.agent, self.caFile) = (HTTPServer(loop: loop, router: GRPCRouter()), loop.mailbox, agent, caFile)
        for step in AgentStepRegistry.all { route(step) }
        for step in AgentStepRegistry.long { route(step) }
        for query in AgentQueryRegistry.all { route(query) }
    }

    private func route<Step: SynchronousStep>(_ step: Step.Type) {
        // The acceptor refuses a step that agents may not request, so that the attempt is audited.
        route(Step.method, .hostsOfCluster) { (request: Step.Request, caller, agent) throws(AgentError) in
            try await agent.run(as: caller) { host throws(AgentError) in try host.runStep(step, request, by: caller.principal) }
        }
    }

    private func route<Step: LongRunningStep>(_ step: Step.Type) {
        route(Step.method, .hostsOfCluster) { (request: Step.Request, caller, agent) throws(AgentError) in
            try await agent.run(step, request, by: caller)
        }
    }

    private func route<Query: AgentQuery>(_ query: Query.Type) {
        route(Query.method, Query.access) { (request: Query.Request, caller, agent) throws(AgentError) in
            try await Query.respond(request, caller, agent)
        }
    }

    private func route<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ access: RequestAccess,
        _ respond: @escaping @Sendable (Request, Caller, HostActor) async throws(AgentError) -> Response
    ) {
        let (server, mailbox, agent, caFile, pending) = (EventLoopBound(server), mailbox, agent, caFile, pending)
        server.value.router.unary(method.path) { context, message in
            let (call, name) = (context.call, context.peer.commonName ?? "")
            guard let principal = Principal(commonName: name), !principal.isOperator || context.peer.isOperator(by: caFile) else {
                return server.value.finish(
                    call, AgentError(.denied, "\"\(name)\" is not authorized to make this request to an agent").status)
            }
            guard principal.isOperator || message.byteCount <= PendingAgentRequests.bytesMax else {
                return server.value.finish(call, AgentError(.invalidRequest, "the request is too large").status)
            }
            let (caller, envelope): (Caller, AgentPB.Envelope)
            do throws(WireError) {
                (caller, envelope) = (Caller(principal, address: context.peer.address), try AgentPB.Envelope(decoding: message))
            } catch {
                return server.value.finish(call, AgentError(.invalidRequest, "\(error)").status)
            }
            guard pending.begin(principal) else {
                return server.value.finish(call, AgentError(.unavailable, "\(principal) has too many requests in progress").status)
            }
            Task {
                defer { pending.end(principal) }
                do throws(AgentError) {
                    try await agent.run { host throws(AgentError) in try host.admit(envelope, from: principal, access) }
                    let response = try await respond(try Self.decode(envelope.request), caller, agent).encoded()
                    mailbox.post { server.value.reply(call, response) }
                } catch {
                    mailbox.post { server.value.finish(call, error.status) }
                }
            }
        }
    }

    private static func decode<Request: WireMessage>(_ bytes: [UInt8]) throws(AgentError) -> Request {
        do throws(WireError) { return try Request(decoding: bytes) } catch { throw AgentError(.invalidRequest, "\(error)") }
    }
}

/// Limits the requests of each other agent, so that a compromised one cannot keep an operator waiting for the host's actor.
private final class PendingAgentRequests: Sendable {
    /// A decoded request can take a hundred times its size in memory.
    static let bytesMax = 256 << 10
    private static let countMax = 8
    private let counts = Mutex<[Principal: Int]>([:])

    func begin(_ caller: Principal) -> Bool {
        counts.withLock { counts in
            guard caller.isOperator || counts[caller, default: 0] < Self.countMax else { return false }
            counts[caller, default: 0] += 1
            return true
        }
    }

    func end(_ caller: Principal) { counts.withLock { $0[caller, default: 1] -= 1 } }
}

extension ManagedHost {
    /// The checks that every request passes before it is decoded.
    func admit(_ envelope: AgentPB.Envelope, from caller: Principal, _ access: RequestAccess) throws(AgentError) {
        try acceptor.checkAddressee(uid: envelope.clusterUid, host: envelope.host)
        switch access {
        case .operators where !caller.isOperator:
            throw AgentError(.denied, "\"\(caller)\" is not authorized to make this request to an agent")
        case .operators, .anyAgent: return
        case .hostsOfCluster: try acceptor.authorize(caller)
        case .hostsOfClusterIfKnown: if machine.knownRecord != nil { try acceptor.authorize(caller) }
        }
    }
}

extension AgentError {
    var status: GRPCStatus {
        let code: GRPCCode =
            switch kind {
            case .invalidRequest: .invalidArgument
            case .denied: .permissionDenied
            case .fenced: .aborted
            case .refused: .failedPrecondition
            case .releaseRejected: .unauthenticated
            case .unavailable: .unavailable
            case .failed: .internal
            }
        return GRPCStatus(code, message)
    }
}
