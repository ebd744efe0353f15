// Steps whose request is a `HostOrder` instead of a message of its own in agent.proto.

import JSON
import Planner
import Primitives
import Protobuf

extension Ordered: StepRequest {
    var complaint: String? { wanted == nil ? "this agent version cannot decode the command \"\(Order.name)\"" : nil }
}

extension Authorised {
    func wanted<Order>() -> Order where Request == Ordered<Order> {
        guard let wanted = request.wanted else { unreachable("authorization rejects commands that cannot be decoded") }
        return wanted
    }
}

protocol OrderedStep: AskedStep where Request == Ordered<Order>, Answer == OrderAnswer {
    associatedtype Order: HostOrder
    /// Facts for the caller; null when the evidence says everything.
    var facts: JSONValue { get }
}

extension OrderedStep {
    static var method: MethodDescriptor { Request.method }
    static func name(_ request: Request) -> String { Order.name }
    var facts: JSONValue { .null }
    func answer(isChanged: Bool, evidence: String) -> Answer { OrderAnswer(isChanged: isChanged, evidence: evidence, facts: facts) }
}
