// A permission to change a host. Only the authority check can create an `AuthorizedRequest`, and steps accept nothing else, so nobody can
// forget the check.

import GRPC
import Host
import Protobuf

/// The request of a step.
protocol StepRequest: WireMessage {
    var header: AgentPB.StepHeader? { get }
    /// Why the request is invalid; nil when it can be examined.
    var validationError: String? { get }
}

extension StepRequest {
    var validationError: String? { nil }
}

/// A request from a caller who has the right to make it, in an operation that holds the cluster.
@dynamicMemberLookup struct AuthorizedRequest<Request: StepRequest> {
    let request: Request
    let header: AgentPB.StepHeader
    /// Ordered by another host's agent, which applies the inventory file that is on both hosts.
    let isFromCoordinator: Bool

    fileprivate init(_ request: Request, _ header: AgentPB.StepHeader, isFromCoordinator: Bool) {
        self.request = request
        self.header = header
        self.isFromCoordinator = isFromCoordinator
    }

    var cluster: String { header.cluster }
    subscript<Value>(dynamicMember path: KeyPath<Request, Value>) -> Value { request[keyPath: path] }
}

extension HostState {
    /// `caller`: the name in the certificate: `operator`, `operator:alice`, `agent:kv1`.
    func authorize<Step: AgentStep>(
        _ step: Step.Type, _ request: Step.Request, by caller: String
    ) throws(GRPCStatus) -> AuthorizedRequest<Step.Request> {
        if let complaint = request.validationError { throw GRPCStatus(.invalidArgument, "\(host.name): \(complaint)") }
        guard let header = request.header else { throw GRPCStatus(.invalidArgument, "the step request has no header") }
        try checkName(header.cluster)
        let lock = cluster(header.cluster).operationLock
        let isFromCoordinator = !Self.isOperator(caller)
        if isFromCoordinator {
            guard Step.allowsCoordinators else { throw denied("\(caller) may not request the step \(Step.name(request))") }
            try Step.check(request, coordinatedBy: try lock.authorizeCoordinator(caller, header), self)
        }
        try lock.admit(header, Step.name(request))
        return AuthorizedRequest(request, header, isFromCoordinator: isFromCoordinator)
    }
}
