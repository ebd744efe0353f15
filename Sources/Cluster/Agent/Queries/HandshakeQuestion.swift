// Makes TLS handshakes with other ports from this host, using its member's certificates, to show what this host can reach.

import GRPC
import Host
import Operations
import Planner
import Protobuf

enum HandshakeQuestion: HostQuestion {
    static let method = RPC.Agent.shakeHands
    static let isForAgents = true

    static func answer(
        _ question: AgentPB.ShakeHandsRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ShakeHandsResponse {
        guard isPlainName(question.cluster), question.edges.count <= EdgeCheck.edgesMax else {
            throw GRPCStatus(.invalidArgument, "the request must name a cluster and at most \(EdgeCheck.edgesMax) endpoints")
        }
        let folders = try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            try keeper.acquaintances.admit(question.edges, by: caller.name)
            return keeper.folders
        }
        return AgentPB.ShakeHandsResponse(handshakes: await EdgeCheck.shake(question.edges, folders, question.cluster))
    }
}
