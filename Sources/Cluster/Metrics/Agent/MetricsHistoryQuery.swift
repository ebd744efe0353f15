// Returns the plots and the timeline, for an operator who has only just opened the status page.

import AgentProtocol
import Console
import Host
import IO
import JSON
import Protobuf
import Rules

enum MetricsHistoryQuery: AgentQuery {
    static let method = RPC.Agent.getHistory
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> AgentPB.Document {
        let (path, now) = await agent.run { ($0.machine.paths.plots, $0.machine.now) }
        return await agent.runtime.offload { AgentPB.Document(ConsoleHistoryDirectory(path).read(now: now).json) }
    }
}
