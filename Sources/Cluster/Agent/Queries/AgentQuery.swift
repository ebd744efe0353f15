// Questions to an agent that change nothing and need no claim. Each has its own file and an entry in `AgentQueryRegistry`.

import GRPC
import Host
import JSON
import Planner
import Protobuf

protocol AgentQuery: SendableMetatype {
    associatedtype Request: WireMessage
    associatedtype Response: WireMessage

    static var method: MethodDescriptor { get }
    /// Whether agents of other hosts may ask, and not only operators.
    static var allowsAgentCallers: Bool { get }
    /// Runs beside the host's thread; `agent.host(as: caller) { keeper in ... }` gets there.
    static func respond(_ request: Request, _ caller: AuditCaller, _ agent: AgentService) async throws(GRPCStatus) -> Response
}

enum AgentQueryRegistry {
    static let all: [any AgentQuery.Type] = [
        StepJournalQuery.self, AuditLogQuery.self, HandshakeQuery.self, BackupReportQuery.self, OfflineStateQuery.self,
        IncarnationHistoryQuery.self, TrustedCAsQueryHandler.self, PreviousReleaseQuery.self, MetricsHistoryQuery.self, APIServerQuery.self,
        AccessLogQuery.self, OperationProgressHandler.self,
    ]
}

/// A question without a message of its own in agent.proto.
protocol JSONCommandQuery: AgentQuery where Request == CommandRequest<Payload>, Response == CommandResponse {
    associatedtype Payload: AgentCommand
    static func facts(
        _ payload: Payload, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue
}

extension JSONCommandQuery {
    static var method: MethodDescriptor { Request.method }
    static var allowsAgentCallers: Bool { false }

    static func respond(_ request: Request, _ caller: AuditCaller, _ agent: AgentService) async throws(GRPCStatus) -> Response {
        guard let payload = request.command, let cluster = request.header?.cluster, isPlainName(cluster) else {
            throw GRPCStatus(.invalidArgument, request.validationError ?? "the request must name a cluster")
        }
        return CommandResponse(isChanged: false, evidence: "", facts: try await facts(payload, of: cluster, caller, agent))
    }
}
