// Returns what is left of this host's member: how far its log goes, and what it remembers of the other members. The server may be
// running.

import AgentCore
import ClusterIO
import Host
import JSON
import Planner

enum OfflineStateQuery: JSONCommandQuery {
    typealias Payload = OfflineStateRequest

    static func facts(
        _ payload: OfflineStateRequest, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        let places = try await agent.run { host throws(AgentError) in try MemberDataPaths(host.machine, quarantined: payload.quarantined) }
        return try await agent.runtime.offload { places.inspect() }.get().json
    }
}
