// Queries that precede a CA rotation or a rollback.

import AgentCore
import Host
import JSON
import Planner

/// Which CAs this host trusts in one role, and which one issued its certificates.
enum TrustedCAsQueryHandler: JSONCommandQuery {
    typealias Payload = TrustedCAsQuery

    static func facts(
        _ payload: TrustedCAsQuery, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        try await agent.run { host throws(AgentError) in try host.machine.trust(payload.role).json }
    }
}

/// The binary that the member ran before.
enum PreviousReleaseQuery: JSONCommandQuery {
    typealias Payload = RollbackTargetQuery
    static let access = RequestAccess.hostsOfCluster

    static func facts(
        _ payload: RollbackTargetQuery, _ caller: Caller, _ agent: HostActor
    ) async throws(AgentError) -> JSONValue {
        try await agent.run { host throws(AgentError) in .string(host.memberRelease.previousRelease() ?? "") }
    }
}
