// Reads an installed release for a host that lacks it. That host checks the binary against the record, so it need not trust this one.

import AgentProtocol
import Host
import IO
import Protobuf
import Rules

enum ReleaseChunkQuery: AgentQuery {
    static let method = RPC.Agent.readRelease
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.ReadReleaseRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ReadReleaseResponse
    {
        try await agent.run { host throws(AgentError) in
            .init(data: try host.machine.perform { try host.memberRelease.releases.chunk(of: request.release, at: request.offset) })
        }
    }
}
