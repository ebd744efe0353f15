// Returns the report of this host's backup process.

import GRPC
import Host
import JSON
import Planner

enum BackupQuestion: OrderedQuestion {
    typealias Order = AskForBackups

    static func facts(
        _ order: AskForBackups, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in keeper.backupReport(cluster)?.json ?? .null }
    }
}
