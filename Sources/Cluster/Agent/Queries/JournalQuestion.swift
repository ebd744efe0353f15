// Returns the journal of steps and the audit log from the disk.

import GRPC
import Host
import Protobuf

enum JournalQuestion: HostQuestion {
    static let method = RPC.Agent.readJournal
    static let isForAgents = false

    static func answer(
        _ question: AgentPB.ReadJournalRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ReadJournalResponse {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            try keeper.checkName(question.cluster)
            return AgentPB.ReadJournalResponse(
                records: StepJournal.tail(keeper.folders.journal(question.cluster), Int(min(question.limit, 1000))),
                damage: keeper.cluster(question.cluster).records.journalDamage())
        }
    }
}

enum AuditQuestion: HostQuestion {
    static let method = RPC.Agent.readAudit
    static let isForAgents = false

    static func answer(
        _ question: AgentPB.ReadAuditRequest, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> AgentPB.ReadAuditResponse {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            try keeper.checkName(question.cluster)
            return try keeper.cluster(question.cluster).audit.read(question)
        }
    }
}
