// Reports the state of the Kubernetes API server on this host.

import GRPC
import Host
import JSON
import Operations
import Planner

enum APIServerQuery: JSONCommandQuery {
    typealias Payload = APIServerStateRequest

    static func facts(
        _ payload: APIServerStateRequest, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        let places = try await agent.host(as: caller) { hostState throws(GRPCStatus) in APIServerPaths(hostState.directories) }
        return await runBlocking { places.probe() }?.json ?? .null
    }
}
