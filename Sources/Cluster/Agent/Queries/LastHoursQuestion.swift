// Returns the plots of the last hours, for an operator who has only just opened the status page.

import Console
import GRPC
import Host
import JSON
import Planner

enum LastHoursQuestion: OrderedQuestion {
    typealias Order = LastHours

    static func facts(
        _ order: LastHours, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper in
            LastHours.facts(PaceFile(keeper.folders.records(cluster) + "/pace").read(now: keeper.now))
        }
    }
}
