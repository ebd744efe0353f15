// Returns the audit log from the disk.

import AgentProtocol
import Host
import Protobuf
import Rules

enum AuditLogQuery: AgentQuery {
    static let method = RPC.Agent.readAudit
    static let access = RequestAccess.operators

    static func respond(
        _ request: AgentPB.ReadAuditRequest, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> AgentPB.ReadAuditResponse {
        try await agent.run { host throws(AgentError) in
            return try host.log.read(request)
        }
    }
}
