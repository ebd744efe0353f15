// Makes TLS handshakes from this host, with its member's certificates or the agent's own, to show what it can reach.

import AgentProtocol
import Host
import IO
import Operations
import Protobuf
import Rules

enum HandshakeQuery: AgentQuery {
    static let method = RPC.Agent.probeTLS
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.ProbeTLSRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ProbeTLSResponse
    {
        guard request.targets.count <= ConnectivityProber.targetsMax else {
            throw AgentError(.invalidRequest, "the request may name at most \(ConnectivityProber.targetsMax) endpoints")
        }
        let (paths, inventory, name) = try await agent.run { host throws(AgentError) in
            try AgentProbeLimits(host.machine).check(request.targets, by: caller.principal)
            return (host.machine.paths, host.machine.inventory, host.machine.name)
        }
        let own = inventory?.hosts.first { $0.name == name }
        let handshakes = await request.targets.concurrentMap { [environment = agent.environment] target in
            // etcd lets the kernel choose its source address, so the probe must, too.
            let source = inventory?.engine.binary == nil || target.host == name ? own : nil
            let probe: HandshakeProbe? =
                switch target.role {
                case ConnectivityProber.agentRole: .ofAgent(paths)
                case ConnectivityProber.packetsRole: HandshakeProbe(trustedCA: "", certificate: "", key: "", verifies: false)
                default: CARole(rawValue: target.role).map { .of($0, paths.tls, from: source) }
                }
            return await environment.runtime.offload { environment.network.reach(target, with: probe) }
        }
        return AgentPB.ProbeTLSResponse(handshakes: handshakes)
    }
}
