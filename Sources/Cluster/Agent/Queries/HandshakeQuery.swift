// Makes TLS handshakes with other ports from this host, using its member's certificates, to show what this host can reach.

import GRPC
import Host
import Operations
import Planner
import Protobuf

enum HandshakeQuery: AgentQuery {
    static let method = RPC.Agent.shakeHands
    static let allowsAgentCallers = true

    static func respond(
        _ request: AgentPB.ShakeHandsRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ShakeHandsResponse {
        guard isPlainName(request.cluster), request.edges.count <= ConnectivityCheck.endpointsMax else {
            throw GRPCStatus(.invalidArgument, "the request must name a cluster and at most \(ConnectivityCheck.endpointsMax) endpoints")
        }
        let directories = try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            try keeper.peerAllowlist.authorize(request.edges, by: caller.name)
            return keeper.directories
        }
        return AgentPB.ShakeHandsResponse(handshakes: await ConnectivityCheck.probeAll(request.edges, directories, request.cluster))
    }
}
