// Takes what an operation tells about itself. It is kept in memory, for the status page and `covey op show`.

import GRPC
import Host
import JSON
import Planner

enum OperationProgressHandler: JSONCommandQuery {
    typealias Payload = OperationStatus
    static var allowsAgentCallers: Bool { true }

    static func facts(
        _ payload: OperationStatus, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in
            try hostState.checkName(cluster)
            try hostState.cluster(cluster).updateProgress(payload, from: caller.name)
            return .null
        }
    }
}

extension HostedCluster {
    /// From whoever may carry out the operation.
    func updateProgress(_ update: OperationStatus, from caller: String) throws(GRPCStatus) {
        guard let operation = try records.lastOperation(), operation.id == update.operation, operation.state == "open",
            HostState.isOperator(caller) || operation.owner == caller
        else { throw hostState.denied("\(update.operation) is not an open operation of \(caller) on this host") }
        if let operationProgress, operationProgress.operation == update.operation, operationProgress.number >= update.number { return }
        operationProgress = update
    }
}
