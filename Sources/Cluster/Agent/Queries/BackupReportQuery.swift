// Returns the report of this host's backup worker.

import AgentCore
import Host
import JSON
import Planner

enum BackupReportQuery: JSONCommandQuery {
    typealias Payload = BackupStatusQuery
    static let access = RequestAccess.hostsOfCluster

    static func facts(
        _ payload: BackupStatusQuery, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        try await agent.run { host throws(AgentError) in
            try host.machine.currentBackupReport()?.json ?? .null
        }
    }
}
