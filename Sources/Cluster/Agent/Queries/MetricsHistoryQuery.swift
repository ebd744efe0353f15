// Returns the plots of the last hours, for an operator who has only just opened the status page.

import AgentCore
import Console
import Host
import JSON
import Planner

enum MetricsHistoryQuery: JSONCommandQuery {
    typealias Payload = PlotHistoryQuery

    static func facts(
        _ payload: PlotHistoryQuery, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        try await agent.run { host throws(AgentError) in
            PlotHistoryQuery.facts(PlotHistoryFile(host.machine.paths.plots).read(now: host.machine.now))
        }
    }
}
