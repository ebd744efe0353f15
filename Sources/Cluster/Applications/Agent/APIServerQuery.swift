// Reports the state of the Kubernetes API server on this host.

import AgentProtocol
import Host
import IO
import Protobuf
import Rules

enum APIServerQuery: AgentQuery {
    static let method = RPC.Agent.probeAPIServer
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ProbeAPIServerResponse
    {
        let places = try await agent.run { host throws(AgentError) in APIServerPaths(host.machine) }
        return AgentPB.ProbeAPIServerResponse(state: await agent.runtime.offload { places.probe() })
    }
}
