// Requests that need no lock. Each has an entry in `AgentQueryRegistry`.

import AgentCore
import Host
import JSON
import Planner
import Protobuf

/// Who may make a request. Operators may make all of them.
enum RequestAccess: Sendable {
    case operators
    /// Also the agents of the hosts that the record or the inventory file lists.
    case hostsOfCluster
    /// Like `hostsOfCluster`, but any agent if this host cannot read its record, so that the fault can be seen and repaired.
    case hostsOfClusterIfKnown
    /// Any agent with a valid certificate, so that a removed host can learn of its removal.
    case anyAgent
}

protocol AgentQuery: SendableMetatype {
    associatedtype Request: WireMessage
    associatedtype Response: WireMessage

    static var method: MethodDescriptor { get }
    static var access: RequestAccess { get }
    static func respond(_ request: Request, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> Response
}

enum AgentQueryRegistry {
    static let all: [any AgentQuery.Type] = [
        DescribeQuery.self, ObserveQuery.self, PromiseHandler.self, AcceptHandler.self, EndorseHandler.self, RecordQuery.self,
        MemberProbeQuery.self, MemberHashQuery.self, MemberPageQuery.self, QuarantineQuery.self, AuditLogQuery.self,
        HandshakeQuery.self, BackupReportQuery.self, OfflineStateQuery.self, TrustedCAsQueryHandler.self, PreviousReleaseQuery.self,
        MetricsHistoryQuery.self, APIServerQuery.self, AccessLogQuery.self, OperationProgressHandler.self, BackupFileQuery.self,
    ]
}

/// A query that has no message of its own in agent.proto.
protocol JSONCommandQuery: AgentQuery where Request == CommandRequest<Payload>, Response == CommandResponse {
    associatedtype Payload: AgentCommand

    static func facts(_ payload: Payload, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> JSONValue
}

extension JSONCommandQuery {
    static var method: MethodDescriptor { Request.method }
    static var access: RequestAccess { .operators }

    static func respond(_ request: Request, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> Response {
        guard let payload = request.command else { throw AgentError(.invalidRequest, request.validationError ?? "") }
        return CommandResponse(isChanged: false, evidence: "", facts: try await facts(payload, caller, agent))
    }
}
