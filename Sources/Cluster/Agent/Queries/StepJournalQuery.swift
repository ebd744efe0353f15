// Returns the journal of steps and the audit log from the disk.

import GRPC
import Host
import Protobuf

enum StepJournalQuery: AgentQuery {
    static let method = RPC.Agent.readJournal
    static let allowsAgentCallers = false

    static func respond(
        _ request: AgentPB.ReadJournalRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ReadJournalResponse {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            try hostState.checkName(request.cluster)
            let path = hostState.directories.journal(request.cluster)
            return AgentPB.ReadJournalResponse(
                records: try hostState.perform { try StepJournal.tail(path, Int(min(request.limit, 1000))) },
                damage: hostState.cluster(request.cluster).records.journalDamage())
        }
    }
}

enum AuditLogQuery: AgentQuery {
    static let method = RPC.Agent.readAudit
    static let allowsAgentCallers = false

    static func respond(
        _ request: AgentPB.ReadAuditRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ReadAuditResponse {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            try hostState.checkName(request.cluster)
            return try hostState.cluster(request.cluster).audit.read(request)
        }
    }
}
