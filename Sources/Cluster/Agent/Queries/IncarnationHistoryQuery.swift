// Reports to agents that were offline which incarnations of the cluster have been replaced, according to this host's ledger.

import AgentAPI
import GRPC
import Host
import JSON
import Operations
import Planner

enum IncarnationHistoryQuery: JSONCommandQuery {
    typealias Payload = IncarnationHistoryRequest
    static let allowsAgentCallers = true

    static func facts(
        _ payload: IncarnationHistoryRequest, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            .array(try hostState.ledger(cluster)?.replaced.map(\.json) ?? [])
        }
    }
}
