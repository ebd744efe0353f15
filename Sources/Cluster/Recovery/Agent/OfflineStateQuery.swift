// Returns what is left of this host's member: how far its log goes, and what it remembers of the other members. The server may be
// running.

import AgentProtocol
import Host
import IO
import JSON
import Protobuf
import Rules

enum OfflineStateQuery: AgentQuery {
    static let method = RPC.Agent.inspectData
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.InspectDataRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.Document
    {
        let places = try await agent.run { host throws(AgentError) in try MemberDataPaths(host.machine, quarantined: request.quarantined) }
        return AgentPB.Document(try await agent.runtime.offload { places.inspect() }.get().json)
    }
}
