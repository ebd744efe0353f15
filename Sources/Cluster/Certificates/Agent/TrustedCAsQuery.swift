// Reports which CAs this host trusts in one role, and which ones issued its certificates.

import AgentProtocol
import Host
import Protobuf
import Rules

enum TrustedCAsQuery: AgentQuery {
    static let method = RPC.Agent.getTrustedCAs
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.GetTrustedCAsRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.TrustedCAs
    {
        guard let role = CAKind(rawValue: request.role) else { throw AgentError(.invalidRequest, "\(request.role.reported) is not a role") }
        return try await agent.run { host throws(AgentError) in try host.machine.trust(role) }
    }
}
