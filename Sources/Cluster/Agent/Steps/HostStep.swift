// A step is one thing that an agent does to its host because an operation asks for it. Each has its own file and an entry in
// `HostSteps`. All run in the same way:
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
protocol AskedStep: SendableMetatype {
    associatedtype Request: StepRequest
    associatedtype Answer: WireMessage = AgentPB.StepResponse

    /// The call that requests the step.
    static var method: MethodDescriptor { get }
    /// The name in the journal and the audit log.
    static func name(_ request: Request) -> String

    /// Whether a conducting agent may request it; `check` limits what exactly.
    static var isForConductors: Bool { get }
    static func check(_ request: Request, conductedBy file: HostInventory.Content, _ host: HostKeeper) throws(GRPCStatus)

    init(_ order: Authorised<Request>, _ host: HostKeeper)

    /// False for pieces of something that another step processes as a whole; they are not recorded.
    static var isRecorded: Bool { get }

    /// Evidence that nothing is left to do; nil when something is.
    mutating func look() throws(GRPCStatus) -> String?
    mutating func prove() throws(GRPCStatus)
    /// For steps that find out only while acting whether there was anything to do.
    var isChanged: Bool { get }
    func answer(isChanged: Bool, evidence: String) -> Answer
}

extension AskedStep {
    static var isForConductors: Bool { false }
    static var isRecorded: Bool { true }
    static func check(_ request: Request, conductedBy file: HostInventory.Content, _ host: HostKeeper) throws(GRPCStatus) {}
    mutating func look() throws(GRPCStatus) -> String? { nil }
    mutating func prove() throws(GRPCStatus) {}
    var isChanged: Bool { true }
}

extension AskedStep where Answer == AgentPB.StepResponse {
    func answer(isChanged: Bool, evidence: String) -> Answer { AgentPB.StepResponse(isChanged: isChanged, evidence: evidence) }
}

protocol HostStep: AskedStep {
    /// Acts and returns what was done. It must be fast: meanwhile the host's thread does nothing else, not even tell systemd that
    /// the agent is alive.
    mutating func act() throws(GRPCStatus) -> String
}

extension HostStep {
    fileprivate mutating func run() throws(GRPCStatus) -> (isChanged: Bool, evidence: String) {
        if let evidence = try look() { return (false, evidence) }
        let evidence = try act()
        try prove()
        return (isChanged, evidence)
    }
}

extension HostKeeper {
    /// `caller`: the name in the caller's certificate.
    func carryOut<Step: HostStep>(_ type: Step.Type, _ request: Step.Request, by caller: String) throws(GRPCStatus) -> Step.Answer {
        let order = try authorise(type, request, by: caller)
        var step = Step(order, self)
        guard Step.isRecorded else {
            let (isChanged, evidence) = try step.run()
            return step.answer(isChanged: isChanged, evidence: evidence)
        }
        let (name, records) = (Step.name(request), cluster(order.cluster).steps)
        try records.began(order.header, name)
        do throws(GRPCStatus) {
            let (isChanged, evidence) = try step.run()
            try records.done(order.header, name, evidence)
            return step.answer(isChanged: isChanged, evidence: evidence)
        } catch { throw try records.failed(order.header, name, error) }
    }
}
