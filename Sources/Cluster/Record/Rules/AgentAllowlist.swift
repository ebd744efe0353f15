// The certificates with which agents may act (ADR 51). The agent CA alone proves too little, because every copy of a cluster's CAs can
// enroll other machines under the same names.

import AgentProtocol
import Inventory
import Primitives

package struct AgentAllowlist: Sendable, Equatable {
    /// The oldest first. It is empty only in a record of release 0.1, which admits hosts by name.
    package private(set) var entries: [AgentPB.ListedAgent]
    /// Those that have been replaced or removed.
    package private(set) var former: [AgentPB.ListedAgent]
    /// A cluster that is older than its list had other certificates before this time, in seconds since 1970.
    package var unknownUntil: Int64

    package init(_ entries: [AgentPB.ListedAgent] = [], former: [AgentPB.ListedAgent] = [], unknownUntil: Int64 = 0) {
        self.entries = entries
        self.former = former
        self.unknownUntil = unknownUntil
    }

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

    /// For hosts that leave the cluster, whose names may pass to other machines.
    package mutating func remove(_ hosts: Set<String>) { retire(entries.filter { hosts.contains($0.host) }) }

    /// Whether `update` would change the list for a host that presents this certificate.
    package static func needsUpdate(in record: ClusterRecord, for agent: AgentPB.ListedAgent) -> Bool {
        mayList(agent, record) && record.agents.entries.first { $0.host == agent.host } != agent
    }

    /// Lists the certificates that hosts present, and revokes those that they have replaced.
    package static func update(in record: inout ClusterRecord, presented: [AgentPB.ListedAgent], now: Int64) {
        for agent in presented where mayList(agent, record) {
            record.agents.add(agent)
            let earlier = record.agents.entries.prefix { $0 != agent }.filter { $0.host == agent.host }
            record.agents.retire(earlier)
            let certificates = record.issued.filter { earlier.contains(.init($0)) }
            if !certificates.isEmpty { record.revoke(certificates, now: now) }
        }
    }

    /// Gives a record of release 0.1 its list, so that the hosts which are down at that moment stay trusted.
    package mutating func start(absent hosts: [String], issued: [AgentPB.IssuedCertificate]) {
        if entries.isEmpty { entries = issued.filter { $0.isOfAgent && hosts.contains($0.owner) }.map { .init($0) } }
    }

    /// An agent's earlier certificates count too, because its backups outlast them. `issued` is in seconds since 1970.
    package func maySignBackups(serial: String, issued: Int64) -> Bool {
        issued < unknownUntil || (entries + former).contains { $0.serial == serial }
    }

    /// For a record that continues another one, whose backups stay valid.
    package mutating func inheritSigners(from other: AgentAllowlist) {
        guard !other.entries.isEmpty else { return }
        former += (other.former + other.entries).filter { !former.contains($0) && !entries.contains($0) }
        unknownUntil = other.unknownUntil
    }

    /// The hosts whose earlier certificates can still sign backups.
    package var hostsWithFormerSigners: Set<String> { Set(former.filter { !entries.contains($0) }.map(\.host)) }

    /// For the end of a rotation for a compromise, when no backup of the earlier CAs counts any more.
    package static func forgetFormerSigners(in record: inout ClusterRecord, now: Int64) {
        let entries = record.agents.entries
        update(in: &record, presented: entries.filter { entry in entries.last { $0.host == entry.host } == entry }, now: now)
        record.agents.former = []
        record.agents.unknownUntil = 0
    }

    private mutating func retire(_ agents: [AgentPB.ListedAgent]) {
        former += agents.filter { !former.contains($0) }
        entries.removeAll(where: agents.contains)
    }

    private static func mayList(_ agent: AgentPB.ListedAgent, _ record: ClusterRecord) -> Bool {
        agent.serial.utf8.count <= 64 && Hexadecimal.decode(agent.serial)?.isEmpty == false && !record.evicted.contains(agent.host)
            && !record.revoked.contains { $0.serial == agent.serial }
    }
}

extension ClusterRecord {
    /// Machines that were enrolled, but are not or no longer in the inventory. No rotation reaches them.
    package var unlistedHosts: [String] { Set(issued.filter(\.isOfAgent).map(\.owner)).subtracting(hosts.map(\.name)).sorted() }
}

extension [Inventory.Host] {
    /// Whether a machine at this address only has the name of one of the hosts.
    package func lists(_ name: String, elsewhereThan address: String?) -> Bool { contains { $0.name == name && $0.address != address } }
}

extension AgentPB.ListedAgent {
    package init(_ certificate: AgentPB.IssuedCertificate) { self.init(host: certificate.owner, serial: certificate.serial) }
}
