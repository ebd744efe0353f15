// The agent's gRPC service. It authenticates the caller, and passes the request to the agent.

import AgentProtocol
import GRPC
import Host
import IO
import Linux
import Primitives
import Protobuf
import Rules
import Transport

/// Used only on the event loop's thread.
final class AgentService {
    let server: HTTPServer
    private let mailbox: EventLoopMailbox
    private let agent: HostAgent
    private let caFile: String
    private let pending = PendingAgentRequests()

    init(_ loop: EventLoop, _ agent: HostAgent, caFile: String) {
        server = HTTPServer(loop: loop, router: GRPCRouter(), limits: .control)
        mailbox = loop.mailbox
        self.agent = agent
        self.caFile = caFile
        for method in agent.methods { route(method) }
    }

    private func route(_ method: String) {
        let (server, mailbox, agent, caFile, pending) = (EventLoopBound(server), mailbox, agent, caFile, pending)
        server.value.router.unary(method) { context, message in
            let (call, name) = (context.call, context.peer.commonName ?? "")
            guard let principal = Principal(commonName: name), !principal.isOperator || context.peer.isOperator(by: caFile) else {
                return server.value.finish(
                    call, AgentError(.denied, "\"\(name)\" is not authorized to make this request to an agent").status)
            }
            guard principal.isOperator || message.byteCount <= ClusterRecord.agentRequestBytesMax else {
                return server.value.finish(call, AgentError(.invalidRequest, "the request is too large").status)
            }
            let caller = Caller(principal, serial: Hexadecimal.encode(context.peer.serial ?? []), address: context.peer.address)
            let envelope: AgentPB.Envelope
            do throws(WireError) { envelope = try AgentPB.Envelope(decoding: message) } catch {
                return server.value.finish(call, AgentError(.invalidRequest, "\(error)").status)
            }
            let bytes = message.byteCount
            guard pending.begin(principal, bytes: bytes) else {
                return server.value.finish(call, AgentError(.unavailable, "\(principal) has too many requests in progress").status)
            }
            Task {
                defer { pending.end(principal, bytes: bytes) }
                do throws(AgentError) {
                    let response = try await agent.respond(to: method, envelope, from: caller)
                    mailbox.post { server.value.reply(call, response) }
                } catch {
                    mailbox.post { server.value.finish(call, error.status) }
                }
            }
        }
    }
}

/// Limits the requests of each other agent, so that a compromised one cannot keep an operator waiting for the host's actor.
private final class PendingAgentRequests: Sendable {
    /// In total. A decoded request can take a hundred times its size in memory.
    private static let bytesMax = 2 * ClusterRecord.agentRequestBytesMax
    private static let countMax = 8
    private let sizes = Mutex<[Principal: [Int]]>([:])

    func begin(_ caller: Principal, bytes: Int) -> Bool {
        sizes.withLock { sizes in
            let pending = sizes[caller, default: []]
            guard caller.isOperator || pending.count < Self.countMax && pending.reduce(bytes, +) <= Self.bytesMax else { return false }
            sizes[caller] = pending + [bytes]
            return true
        }
    }

    func end(_ caller: Principal, bytes: Int) {
        sizes.withLock { sizes in
            if let index = sizes[caller]?.firstIndex(of: bytes) { sizes[caller]?.remove(at: index) }
        }
    }
}

extension AgentError {
    package var status: GRPCStatus {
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
