// Receives a coordinator's progress report.

import AgentCore
import Host
import JSON
import Planner

enum OperationProgressHandler: JSONCommandQuery {
    typealias Payload = OperationStatus
    static let access = RequestAccess.hostsOfCluster

    static func facts(_ payload: OperationStatus, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> JSONValue {
        try await agent.run { host throws(AgentError) in try host.updateProgress(payload, from: caller.principal) }
        return .null
    }
}
