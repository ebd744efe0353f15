// Reports the state of the Kubernetes API server on this host.

import GRPC
import Host
import JSON
import Operations
import Planner

enum APIServerQuestion: OrderedQuestion {
    typealias Order = AskForAPIServer

    static func facts(
        _ order: AskForAPIServer, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        let places = try await agent.host(as: caller) { keeper throws(GRPCStatus) in APIServerPlaces(keeper.folders) }
        return await onOwnThread { places.sight() }?.json ?? .null
    }
}
