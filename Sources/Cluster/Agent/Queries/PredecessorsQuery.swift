// Tells agents that were away which incarnations of the cluster have been replaced, according to this host's ledger.

import AgentAPI
import GRPC
import Host
import JSON
import Operations
import Planner

enum PredecessorsQuery: JSONCommandQuery {
    typealias Payload = PredecessorsRequest
    static let allowsAgentCallers = true

    static func facts(
        _ payload: PredecessorsRequest, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            .array(try keeper.ledger(cluster)?.replaced.map(\.json) ?? [])
        }
    }
}
