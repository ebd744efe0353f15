// Reports the release that the member ran before.

import AgentProtocol
import Host
import Protobuf
import Rules

enum RollbackTargetQuery: AgentQuery {
    static let method = RPC.Agent.getRollbackTarget
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.GetRollbackTargetResponse
    {
        await agent.run { AgentPB.GetRollbackTargetResponse(release: $0.memberRelease.previousRelease() ?? "") }
    }
}
