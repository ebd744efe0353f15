// Returns the plots of the last hours, for an operator who has only just opened the status page.

import Console
import GRPC
import Host
import JSON
import Planner

enum MetricsHistoryQuery: JSONCommandQuery {
    typealias Payload = PlotHistoryQuery

    static func facts(
        _ payload: PlotHistoryQuery, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState in
            PlotHistoryQuery.facts(PlotHistoryFile(hostState.directories.records(cluster) + "/pace").read(now: hostState.now))
        }
    }
}
