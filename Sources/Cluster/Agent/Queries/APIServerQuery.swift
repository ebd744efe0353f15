// Reports the state of the Kubernetes API server on this host.

import AgentCore
import ClusterIO
import Host
import JSON
import Planner

enum APIServerQuery: JSONCommandQuery {
    typealias Payload = APIServerStateRequest

    static func facts(
        _ payload: APIServerStateRequest, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        let places = try await agent.run { host throws(AgentError) in APIServerPaths(host.machine) }
        return await agent.runtime.offload { places.probe() }?.json ?? .null
    }
}
