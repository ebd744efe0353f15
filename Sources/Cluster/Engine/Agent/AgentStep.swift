// A step is one change that an operation asks an agent to make. Each has an entry in `AgentStepRegistry`, and all run in the same way:
//
//     authorize   the caller holds the lock of the open operation (`RecordAcceptor.authorizeStep`)
//     intent      is written to the audit log
//     check       what is already done is not done again, so every step can be repeated
//     act
//     verify
//     done        or failed, with the evidence

import AgentProtocol
import Host
import IO
import Inventory
import Protobuf
import Rules

package protocol StepRequest: WireMessage {
    var header: AgentPB.StepHeader? { get }
    /// Why the request is invalid; nil if it is valid.
    var validationError: String? { get }
}

extension StepRequest {
    package var validationError: String? { nil }
}

/// A request that has passed the fence. Steps accept nothing else, so the check cannot be forgotten.
@dynamicMemberLookup struct AuthorizedRequest<Request: StepRequest> {
    let request: Request
    let step: AuthorizedStep

    fileprivate init(_ request: Request, _ step: AuthorizedStep) { (self.request, self.step) = (request, step) }

    var inventory: Inventory { step.inventory }

    subscript<Value>(dynamicMember path: KeyPath<Request, Value>) -> Value { request[keyPath: path] }
}

protocol AgentStep: SendableMetatype {
    associatedtype Request: StepRequest
    associatedtype Response: WireMessage = AgentPB.StepResponse

    static var method: MethodDescriptor { get }
    /// The name in the audit log.
    static func name(_ request: Request) -> String
    /// False for the chunks of an upload, which another step processes as a whole.
    static var isRecorded: Bool { get }
    /// Whether another agent may request the step. `check` can restrict that further.
    static var allowsAgents: Bool { get }
    static var scope: StepScope { get }
    static func check(_ request: Request, ofAgentApplying inventory: Inventory, _ host: ManagedHost) throws(AgentError)

    init(_ authorized: AuthorizedRequest<Request>, _ host: ManagedHost)
    var host: ManagedHost { get }

    /// Evidence that there is nothing to do; nil if there is.
    mutating func alreadyDone() throws(AgentError) -> String?
    mutating func verify() throws(AgentError)
    /// For steps that find out only while acting whether there was anything to do.
    var isChanged: Bool { get }
    func makeResponse(isChanged: Bool, evidence: String) -> Response
}

extension AgentStep {
    static var allowsAgents: Bool { false }
    static var scope: StepScope { .host }
    static var isRecorded: Bool { true }
    static func check(_ request: Request, ofAgentApplying inventory: Inventory, _ host: ManagedHost) throws(AgentError) {}
    var machine: Machine { host.machine }
    mutating func alreadyDone() throws(AgentError) -> String? { nil }
    mutating func verify() throws(AgentError) {}
    var isChanged: Bool { true }
}

extension AgentStep where Response == AgentPB.StepResponse {
    func makeResponse(isChanged: Bool, evidence: String) -> Response { AgentPB.StepResponse(isChanged: isChanged, evidence: evidence) }
}

protocol SynchronousStep: AgentStep {
    /// Returns what was done. It must be fast, because it also delays the watchdog.
    mutating func act() throws(AgentError) -> String
}

/// A step that would block the host for too long. It continues even if the caller gives up.
protocol LongRunningStep: AgentStep {
    associatedtype Plan: Sendable
    associatedtype Product: Sendable

    mutating func begin() throws(AgentError) -> Plan
    /// Runs outside the host's actor. The lock may be taken over meanwhile, so its effects must be harmless until `finish`.
    static func work(_ plan: Plan, _ runtime: any HostRuntime) async throws(AgentError) -> Product
    /// Runs only if the caller still holds the lock. Returns what was done.
    mutating func finish(_ product: Product) throws(AgentError) -> String
}

extension ManagedHost {
    func authorize<Step: AgentStep>(_ type: Step.Type, _ request: Step.Request, by caller: Principal) throws(AgentError)
        -> AuthorizedRequest<Step.Request>
    {
        if let complaint = request.validationError { throw AgentError(.invalidRequest, "\(machine.name): \(complaint)") }
        let step = try acceptor.authorizeStep(request.header, by: caller, allowsAgents: Step.allowsAgents, scope: Step.scope)
        if !caller.isOperator {
            do throws(AgentError) { try Step.check(request, ofAgentApplying: step.inventory, self) } catch {
                machine.fileErrors.reporting { try log.add(step: Step.name(request), phase: "refused", error.message, step.operation) }
                throw error
            }
        }
        return AuthorizedRequest(request, step)
    }

    func runStep<Step: SynchronousStep>(_ type: Step.Type, _ request: Step.Request, by caller: Principal) throws(AgentError)
        -> Step.Response
    {
        let authorized = try authorize(type, request, by: caller)
        let (header, name) = (authorized.step.header, Step.name(request))
        var step = Step(authorized, self)
        if Step.isRecorded { try log.began(header, name) }
        do throws(AgentError) {
            let found = try step.alreadyDone()
            let evidence = if let found { found } else { try step.act() }
            if found == nil { try step.verify() }
            if Step.isRecorded { try log.done(header, name, evidence) }
            return step.makeResponse(isChanged: found == nil && step.isChanged, evidence: evidence)
        } catch { throw Step.isRecorded ? log.failed(header, name, error) : error }
    }
}
