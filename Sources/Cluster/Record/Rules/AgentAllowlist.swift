// The certificates with which agents may act (ADR 51). The agent CA alone proves too little, because every copy of a cluster's CAs can
// enroll other machines under the same names.

import AgentProtocol
import Primitives

package struct AgentAllowlist: Sendable, Equatable {
    /// The oldest first. It is empty only in a record of release 0.1, which admits hosts by name.
    package private(set) var entries: [AgentPB.ListedAgent]

    package init(_ entries: [AgentPB.ListedAgent] = []) { self.entries = entries }

    package func admits(_ host: String, serial: String) -> Bool {
        #if PLANTED_DEFECTS
            if PlantedDefect.unlistedAgents.isPlanted { return true }
        #endif
        return entries.isEmpty || entries.contains(.init(host: host, serial: serial))
    }

    /// For a certificate that its host is about to use. The earlier ones stay valid until it does.
    package mutating func add(_ agent: AgentPB.ListedAgent) {
        if !entries.contains(agent) { entries.append(agent) }
    }

    /// For a certificate that its host presents. Returns the host's earlier ones, which are removed.
    fileprivate mutating func confirm(_ agent: AgentPB.ListedAgent) -> [AgentPB.ListedAgent] {
        add(agent)
        let earlier = entries.prefix { $0 != agent }.filter { $0.host == agent.host }
        entries.removeAll(where: earlier.contains)
        return earlier
    }
}

extension ClusterRecord {
    /// Lists the certificates that hosts present, and revokes those that they have replaced.
    package mutating func listAgents(_ presented: [AgentPB.ListedAgent], now: Int64) {
        for agent in presented where mayList(agent) {
            let replaced = agents.confirm(agent)
            let certificates = issued.filter { replaced.contains(.init($0)) }
            if !certificates.isEmpty { revoke(certificates, now: now) }
        }
    }

    /// Whether `listAgents` would change the list.
    package func needsListing(_ agent: AgentPB.ListedAgent) -> Bool {
        mayList(agent) && agents.entries.first { $0.host == agent.host } != agent
    }

    /// Gives a record of release 0.1 its list, so that the hosts which are down at that moment stay trusted.
    package mutating func startAgentList(absent hosts: [String]) {
        guard agents.entries.isEmpty else { return }
        agents = AgentAllowlist(issued.filter { $0.isOfAgent && hosts.contains($0.owner) }.map { .init($0) })
    }

    /// False for a machine that has the name of one of the cluster's hosts, but another address.
    package func mayBeHost(_ name: String, at address: String?) -> Bool {
        !hosts.contains { $0.name == name && $0.address != address }
    }

    private func mayList(_ agent: AgentPB.ListedAgent) -> Bool {
        agent.serial.utf8.count <= 64 && Hexadecimal.decode(agent.serial)?.isEmpty == false && !evicted.contains(agent.host)
            && !revoked.contains { $0.serial == agent.serial }
    }
}

extension AgentPB.ListedAgent {
    package init(_ certificate: AgentPB.IssuedCertificate) { self.init(host: certificate.owner, serial: certificate.serial) }
}
