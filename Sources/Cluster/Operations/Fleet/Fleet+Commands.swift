// Sends steps and questions that have no message of their own in agent.proto.

import AgentAPI
import JSON
import Planner
import Protobuf

extension Fleet {
    /// Gives the host an order. The host looks, acts and proves the result. `seconds`: how long a slow step may take.
    @discardableResult
    package func execute<Payload: AgentCommand>(
        _ payload: Payload, _ lock: LockToken, on host: String, seconds: Int = 15
    ) async throws(OperationError) -> CommandResponse {
        try await agents.call(
            host, CommandRequest<Payload>.method, CommandRequest(payload, header: lock.header(cluster, Payload.name)), seconds: seconds,
            isStep: true)
    }

    /// Asks the host a question, which needs no claim and changes nothing.
    package func query<Payload: AgentCommand>(_ request: Payload, of host: String, seconds: Int = 15) async throws(OperationError)
        -> JSONValue
    {
        let header = AgentPB.StepHeader(cluster: cluster, step: Payload.name)
        let response: CommandResponse = try await agents.call(
            host, CommandRequest<Payload>.method, CommandRequest(request, header: header), seconds: seconds, isStep: false)
        return response.facts
    }
}
