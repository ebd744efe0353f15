// Sends steps and questions that have no message of their own in agent.proto.

import AgentAPI
import JSON
import Planner
import Protobuf

extension Fleet {
    /// Gives the host an order. The host looks, acts and proves the result. `seconds`: how long a slow step may take.
    @discardableResult
    package func execute<Order: AgentCommand>(
        _ order: Order, _ held: LockToken, on host: String, seconds: Int = 15
    ) async throws(OperationError) -> CommandResponse {
        try await agents.call(
            host, CommandRequest<Order>.method, CommandRequest(order, header: held.header(cluster, Order.name)), seconds: seconds,
            isStep: true)
    }

    /// Asks the host a question, which needs no claim and changes nothing.
    package func query<Order: AgentCommand>(_ request: Order, of host: String, seconds: Int = 15) async throws(OperationError) -> JSONValue
    {
        let header = AgentPB.StepHeader(cluster: cluster, step: Order.name)
        let response: CommandResponse = try await agents.call(
            host, CommandRequest<Order>.method, CommandRequest(request, header: header), seconds: seconds, isStep: false)
        return response.facts
    }
}
