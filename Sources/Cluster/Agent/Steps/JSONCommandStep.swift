// Steps whose request is a `AgentCommand` instead of a message of its own in agent.proto.

import JSON
import Planner
import Primitives
import Protobuf

extension CommandRequest: StepRequest {
    var validationError: String? { command == nil ? "this agent version cannot decode the command \"\(Payload.name)\"" : nil }
}

extension AuthorizedRequest {
    func payload<Payload>() -> Payload where Request == CommandRequest<Payload> {
        guard let wanted = request.command else { unreachable("authorization rejects commands that cannot be decoded") }
        return wanted
    }
}

protocol JSONCommandStep: AgentStep where Request == CommandRequest<Payload>, Response == CommandResponse {
    associatedtype Payload: AgentCommand
    /// The step's result; null if it has none.
    var facts: JSONValue { get }
}

extension JSONCommandStep {
    static var method: MethodDescriptor { Request.method }
    static func name(_ request: Request) -> String { Payload.name }
    var facts: JSONValue { .null }
    func makeResponse(isChanged: Bool, evidence: String) -> Response {
        CommandResponse(isChanged: isChanged, evidence: evidence, facts: facts)
    }
}
