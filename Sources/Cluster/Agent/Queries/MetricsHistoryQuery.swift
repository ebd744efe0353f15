// Returns the plots and the timeline, for an operator who has only just opened the status page.

import AgentCore
import ClusterIO
import Console
import Host
import JSON
import Planner

enum MetricsHistoryQuery: JSONCommandQuery {
    typealias Payload = PlotHistoryQuery

    static func facts(
        _ payload: PlotHistoryQuery, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        let (path, now) = await agent.run { ($0.machine.paths.plots, $0.machine.now) }
        return await agent.runtime.offload { ConsoleHistoryDirectory(path).read(now: now).json }
    }
}
