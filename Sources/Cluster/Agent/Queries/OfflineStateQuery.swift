// Returns what is left of this host's member: how far its log goes, and what it remembers of the other members. The server may be
// running.

import AgentAPI
import GRPC
import Host
import JSON
import Operations
import Planner

enum OfflineStateQuery: JSONCommandQuery {
    typealias Payload = OfflineStateRequest

    static func facts(
        _ payload: OfflineStateRequest, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        let places = try await agent.host(as: caller) { hostState throws(GRPCStatus) in try MemberDataPaths(cluster, hostState) }
        return try await runBlocking { places.inspect() }.get().json
    }
}
