// Reports about this host's member. The member is called outside the host's actor.

import AgentProtocol
import Host
import Operations
import Protobuf
import Rules

enum MemberProbeQuery: AgentQuery {
    static let method = RPC.Agent.probeMember
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.ProbeMemberRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.MemberReport
    {
        if request.acceptsRecent, let report = agent.recent.member(at: agent.runtime.monotonic) { return report }
        do throws(AgentError) {
            let report = try await agent.memberClient().probe(isDetailed: request.isDetailed)
            if request.isDetailed { agent.recent.record(report, at: agent.runtime.monotonic) }
            return report
        } catch {
            return AgentPB.MemberReport(state: .unknown, reason: error.message)
        }
    }
}

enum MemberHashQuery: AgentQuery {
    static let method = RPC.Agent.hashMember
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.HashMemberRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.HashMemberResponse
    {
        let client = try await agent.memberClient()
        do throws(OperationError) { return try await client.hash(revision: request.revision) } catch { throw AgentError(ofMember: error) }
    }
}

enum MemberPageQuery: AgentQuery {
    static let method = RPC.Agent.getMemberPage
    static let access = RequestAccess.hostsOfCluster
    private static let paths = ["/version", "/metrics", "/loopback/metrics", "/covey/clients", "/covey/storage-format"]

    static func respond(_ request: AgentPB.GetMemberPageRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.GetMemberPageResponse
    {
        guard paths.contains(request.path) else {
            throw AgentError(.invalidRequest, "\(request.path.reported) is not a page that agents return")
        }
        let client = try await agent.memberClient()
        do throws(OperationError) {
            let body = request.path == "/loopback/metrics" ? try await client.loopbackMetrics() : try await client.page(request.path)
            return AgentPB.GetMemberPageResponse(body: body)
        } catch {
            throw AgentError(ofMember: error)
        }
    }
}
