// Takes what an operation tells about itself. It is kept in memory, for the status page and `covey op show`.

import GRPC
import Host
import JSON
import Planner

enum NewsOfOperation: OrderedQuestion {
    typealias Order = OperationNews
    static var isForAgents: Bool { true }

    static func facts(
        _ order: OperationNews, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in
            try keeper.checkName(cluster)
            try keeper.cluster(cluster).take(order, from: caller.name)
            return .null
        }
    }
}

extension HostedCluster {
    /// From whoever may carry out the operation.
    func take(_ told: OperationNews, from caller: String) throws(GRPCStatus) {
        guard let operation = records.lastOperation(), operation.id == told.operation, operation.state == "open",
            HostKeeper.isOperator(caller) || operation.owner == caller
        else { throw keeper.denied("\(told.operation) is not an open operation of \(caller) on this host") }
        if let news, news.operation == told.operation, news.number >= told.number { return }
        news = told
    }
}
