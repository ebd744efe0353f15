// Sends steps and questions that have no message of their own in agent.proto.

import AgentAPI
import JSON
import Planner
import Protobuf

extension Fleet {
    /// Gives the host an order. The host looks, acts and proves the result. `seconds`: how long a slow step may take.
    @discardableResult
    package func order<Order: HostOrder>(
        _ order: Order, _ held: Held, on host: String, seconds: Int = 15
    ) async throws(FleetFailure) -> OrderAnswer {
        try await agents.call(
            host, Ordered<Order>.method, Ordered(order, header: held.header(cluster, Order.name)), seconds: seconds, isStep: true)
    }

    /// Asks the host a question, which needs no claim and changes nothing.
    package func ask<Order: HostOrder>(_ question: Order, of host: String, seconds: Int = 15) async throws(FleetFailure) -> JSONValue {
        let header = AgentPB.StepHeader(cluster: cluster, step: Order.name)
        let answer: OrderAnswer = try await agents.call(
            host, Ordered<Order>.method, Ordered(question, header: header), seconds: seconds, isStep: false)
        return answer.facts
    }
}
