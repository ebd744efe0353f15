// Returns the report of this host's backup process.

import GRPC
import Host
import JSON
import Planner

enum BackupReportQuery: JSONCommandQuery {
    typealias Payload = BackupStatusQuery

    static func facts(
        _ payload: BackupStatusQuery, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            try hostState.currentBackupReport(cluster)?.json ?? .null
        }
    }
}
