// A step is one thing that an agent does to its host because an operation asks for it. Each has its own file and an entry in
// `AgentStepRegistry`. All run in the same way:
//
//     authority   an operator, or, where the step allows it, an agent that conducts by the inventory file on this host
//     claim       the operation holds the cluster, with the highest epoch this host has seen
//     intent      written down before anything is done
//     look        what is so already is not done again: a step may be asked for as often as somebody likes
//     act
//     prove       that it is so now; what cannot be seen has not been done
//     done        or failed: written down with the evidence. The audit log gets a copy of each record, with who and from where

import GRPC
import Host
import Protobuf

/// The part that short and long steps have in common.
protocol AgentStep: SendableMetatype {
    associatedtype Request: StepRequest
    associatedtype Response: WireMessage = AgentPB.StepResponse

    /// The call that requests the step.
    static var method: MethodDescriptor { get }
    /// The name in the journal and the audit log.
    static func name(_ request: Request) -> String

    /// Whether a conducting agent may request it; `check` limits what exactly.
    static var allowsCoordinators: Bool { get }
    static func check(_ request: Request, coordinatedBy file: InventoryWatcher.Content, _ host: HostState) throws(GRPCStatus)

    init(_ authorized: AuthorizedRequest<Request>, _ host: HostState)

    /// False for pieces of something that another step processes as a whole; they are not recorded.
    static var isRecorded: Bool { get }

    /// Evidence that nothing is left to do; nil when something is.
    mutating func alreadyDone() throws(GRPCStatus) -> String?
    mutating func verify() throws(GRPCStatus)
    /// For steps that find out only while acting whether there was anything to do.
    var isChanged: Bool { get }
    func makeResponse(isChanged: Bool, evidence: String) -> Response
}

extension AgentStep {
    static var allowsCoordinators: Bool { false }
    static var isRecorded: Bool { true }
    static func check(_ request: Request, coordinatedBy file: InventoryWatcher.Content, _ host: HostState) throws(GRPCStatus) {}
    mutating func alreadyDone() throws(GRPCStatus) -> String? { nil }
    mutating func verify() throws(GRPCStatus) {}
    var isChanged: Bool { true }
}

extension AgentStep where Response == AgentPB.StepResponse {
    func makeResponse(isChanged: Bool, evidence: String) -> Response { AgentPB.StepResponse(isChanged: isChanged, evidence: evidence) }
}

protocol SynchronousStep: AgentStep {
    /// Acts and returns what was done. It must be fast: meanwhile the host's thread does nothing else, not even tell systemd that
    /// the agent is alive.
    mutating func act() throws(GRPCStatus) -> String
}

extension SynchronousStep {
    fileprivate mutating func run() throws(GRPCStatus) -> (isChanged: Bool, evidence: String) {
        if let evidence = try alreadyDone() { return (false, evidence) }
        let evidence = try act()
        try verify()
        return (isChanged, evidence)
    }
}

extension HostState {
    /// `caller`: the name in the caller's certificate.
    func runStep<Step: SynchronousStep>(_ type: Step.Type, _ request: Step.Request, by caller: String) throws(GRPCStatus) -> Step.Response {
        let authorized = try authorize(type, request, by: caller)
        var step = Step(authorized, self)
        guard Step.isRecorded else {
            let (isChanged, evidence) = try step.run()
            return step.makeResponse(isChanged: isChanged, evidence: evidence)
        }
        let (name, records) = (Step.name(request), cluster(authorized.cluster).steps)
        try records.began(authorized.header, name)
        do throws(GRPCStatus) {
            let (isChanged, evidence) = try step.run()
            try records.done(authorized.header, name, evidence)
            return step.makeResponse(isChanged: isChanged, evidence: evidence)
        } catch { throw try records.failed(authorized.header, name, error) }
    }
}
