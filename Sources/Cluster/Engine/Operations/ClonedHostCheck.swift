// Distinguishes a cloned machine from a host that has moved. A clone has its original's member, so moving that to the clone's address
// would take it away from a running cluster.

import AgentProtocol
import Inventory
import Protobuf
import Rules

enum ClonedHostCheck {
    /// Throws if a host responds at a new address while another machine with its name or its member is still at the old one.
    static func run(_ view: ClusterView, _ agents: AgentPool, _ transport: any AgentTransport) async throws(OperationError) {
        guard let record = view.record else { return }
        let moved = record.inventory.inventory.hosts.filter { view.agents[$0.name] != nil && agents.address(of: $0.name) != $0.address }
        let clones = await moved.concurrentMap { host -> Inventory.Host? in
            // Its agent probes the member at the old address, which only the clone itself may be able to reach.
            if view.members[host.name]?.facts != nil, view.agents[host.name]?.unit?.mainProcess == 0 { return host }
            let old = AgentAddress(uid: record.uid, host: host.name, address: host.address, port: host.instance.agentPort)
            let request = AgentPB.ObserveRequest(cluster: record.inventory.inventory.name)
            // The old address may be unused, or another cluster's by now. A clone that could reach its original's member was found above.
            let other: AgentPB.ObserveResponse? = try? await transport.call(old, RPC.Agent.observe, request, seconds: 4, policy: .probe)
            return other.map { $0.agentCertificate?.serial != view.agents[host.name]?.agentCertificate?.serial } == true ? host : nil
        }
        guard let host = clones.compactMap(\.self).first else { return }
        let address = agents.address(of: host.name) ?? ""
        throw OperationError(
            .refused,
            text: """
                HOSTS: \(host.name) still runs at \(host.address), so the machine at \(address) only has its name.
                To replace the host, give an empty machine another name. To copy the cluster, restore a backup onto hosts without an agent.
                """)
    }
}
