// Questions that operations ask before they change authorities or programs.

import GRPC
import Host
import JSON
import Planner

/// Which authorities this host trusts in one role, and which one issued its certificates.
enum TrustedAuthorities: OrderedQuestion {
    typealias Order = TrustQuestion

    static func facts(
        _ order: TrustQuestion, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper throws(GRPCStatus) in try keeper.trust(order.role, cluster).json }
    }
}

/// The program that the member ran before.
enum FormerPrograms: OrderedQuestion {
    typealias Order = FormerProgram

    static func facts(
        _ order: FormerProgram, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { keeper in .string(keeper.cluster(cluster).program.formerSlot() ?? "") }
    }
}
