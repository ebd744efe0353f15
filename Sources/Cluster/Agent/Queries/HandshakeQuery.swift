// Makes TLS handshakes from this host, with its member's certificates or the agent's own, to show what it can reach.

import AgentCore
import AgentProtocol
import ClusterIO
import Host
import Planner
import Protobuf

enum HandshakeQuery: AgentQuery {
    static let method = RPC.Agent.probeTLS
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.ProbeTLSRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ProbeTLSResponse
    {
        guard request.targets.count <= ConnectivityCheck.endpointsMax else {
            throw AgentError(.invalidRequest, "the request may name at most \(ConnectivityCheck.endpointsMax) endpoints")
        }
        let paths = try await agent.run { host throws(AgentError) in
            try AgentProbeLimits(host.machine).check(request.targets, by: caller.principal)
            return host.machine.paths
        }
        let handshakes = await ConnectivityCheck.probeAll(request.targets) { target in
            target.role == ConnectivityCheck.agent ? .ofAgent(paths) : CARole(rawValue: target.role).map { .of($0, paths.tls) }
        }
        return AgentPB.ProbeTLSResponse(handshakes: handshakes)
    }
}
