// Questions that operations ask before they change authorities or programs.

import GRPC
import Host
import JSON
import Planner

/// Which authorities this host trusts in one role, and which one issued its certificates.
enum TrustedCAsQueryHandler: JSONCommandQuery {
    typealias Payload = TrustedCAsQuery

    static func facts(
        _ payload: TrustedCAsQuery, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState throws(GRPCStatus) in try hostState.trust(payload.role, cluster).json }
    }
}

/// The program that the member ran before.
enum PreviousReleaseQuery: JSONCommandQuery {
    typealias Payload = RollbackTargetQuery

    static func facts(
        _ payload: RollbackTargetQuery, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState in .string(hostState.cluster(cluster).memberRelease.previousRelease() ?? "") }
    }
}
