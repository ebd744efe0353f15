// Makes TLS handshakes with other ports from this host, using its member's certificates, to show what this host can reach.

import GRPC
import Host
import Operations
import Planner
import Protobuf

enum HandshakeQuery: AgentQuery {
    static let method = RPC.Agent.probeTLS
    static let allowsAgentCallers = true

    static func respond(
        _ request: AgentPB.ProbeTLSRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ProbeTLSResponse {
        guard isPlainName(request.cluster), request.targets.count <= ConnectivityCheck.endpointsMax else {
            throw GRPCStatus(.invalidArgument, "the request must name a cluster and at most \(ConnectivityCheck.endpointsMax) endpoints")
        }
        let directories = try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            try hostState.peerAllowlist.authorize(request.targets, by: caller.name)
            return hostState.directories
        }
        return AgentPB.ProbeTLSResponse(handshakes: await ConnectivityCheck.probeAll(request.targets, directories, request.cluster))
    }
}
