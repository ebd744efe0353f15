// Returns the journal of steps and the audit log from the disk.

import AgentCore
import AgentProtocol
import Host
import Protobuf

enum StepJournalQuery: AgentQuery {
    static let method = RPC.Agent.readJournal
    static let access = RequestAccess.operators

    static func respond(
        _ request: AgentPB.ReadJournalRequest, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> AgentPB.ReadJournalResponse {
        try await agent.run { host throws(AgentError) in
            let path = host.machine.paths.journal
            return AgentPB.ReadJournalResponse(
                records: try host.machine.perform { try StepJournal.tail(path, Int(min(request.limit, 1000))) },
                damage: host.log.journalDamage())
        }
    }
}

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
