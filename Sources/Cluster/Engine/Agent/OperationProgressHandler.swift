// Receives a coordinator's progress report.

import AgentProtocol
import Host
import Protobuf
import Rules

enum OperationProgressHandler: AgentQuery {
    static let method = RPC.Agent.reportProgress
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.OperationStatus, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> AgentPB.Empty
    {
        try await agent.run { host throws(AgentError) in try host.updateProgress(request, from: caller.principal) }
        return AgentPB.Empty()
    }
}
