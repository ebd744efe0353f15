// Reports the release that the member ran before, if it is still installed.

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
        try await agent.run { host throws(AgentError) in
            let release = try host.machine.perform { try host.memberRelease.releases.release(host.memberRelease.previousRelease() ?? "") }
            return AgentPB.GetRollbackTargetResponse(release: release?.problem.isEmpty == true ? release?.name ?? "" : "")
        }
    }
}
