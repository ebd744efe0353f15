// Returns the report of this host's backup worker.

import AgentProtocol
import Host
import JSON
import Protobuf
import Rules

enum BackupReportQuery: AgentQuery {
    static let method = RPC.Agent.getBackupReport
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> AgentPB.Document {
        try await agent.run { host throws(AgentError) in AgentPB.Document(try host.machine.currentBackupReport()?.json) }
    }
}
