// The certificates with which agents may act (ADR 51). The agent CA alone proves too little, because every copy of a cluster's CAs can
// enroll other machines under the same names.

import AgentProtocol
import Inventory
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

    /// For hosts that leave the cluster, whose names may pass to other machines.
    package mutating func remove(_ hosts: Set<String>) { entries.removeAll { hosts.contains($0.host) } }

    /// Whether `update` would change the list for a host that presents this certificate.
    package static func needsUpdate(in record: ClusterRecord, for agent: AgentPB.ListedAgent) -> Bool {
        mayList(agent, record) && record.agents.entries.first { $0.host == agent.host } != agent
    }

    /// Lists the certificates that hosts present, and revokes those that they have replaced.
    package static func update(in record: inout ClusterRecord, presented: [AgentPB.ListedAgent], now: Int64) {
        for agent in presented where mayList(agent, record) {
            record.agents.add(agent)
            let earlier = record.agents.entries.prefix { $0 != agent }.filter { $0.host == agent.host }
            record.agents.entries.removeAll(where: earlier.contains)
            let certificates = record.issued.filter { earlier.contains(.init($0)) }
            if !certificates.isEmpty { record.revoke(certificates, now: now) }
        }
    }

    /// Gives a record of release 0.1 its list, so that the hosts which are down at that moment stay trusted.
    package mutating func start(absent hosts: [String], issued: [AgentPB.IssuedCertificate]) {
        if entries.isEmpty { entries = issued.filter { $0.isOfAgent && hosts.contains($0.owner) }.map { .init($0) } }
    }

    /// The serial numbers whose signatures on backups count; nil if no record has a list. An agent's earlier certificates are among
    /// them, because its backups outlast them.
    package static func backupSigners(in records: [ClusterRecord]) -> Set<String>? {
        guard records.contains(where: { !$0.agents.entries.isEmpty }) else { return nil }
        return Set(records.flatMap { $0.agents.entries.map(\.serial) + ($0.issued + $0.revoked).filter(\.isOfAgent).map(\.serial) })
    }

    /// The certificates that can do nothing but sign backups. Those of a host that has left are listed with that host.
    package static func formerCertificates(in record: ClusterRecord) -> [AgentPB.IssuedCertificate] {
        let unlisted = record.unlistedHosts
        return (record.issued + record.revoked).filter {
            $0.isOfAgent && !$0.isOfCompromisedCa && !record.agents.admits($0.owner, serial: $0.serial)
                && !record.evicted.contains($0.owner) && !unlisted.contains($0.owner)
        }
    }

    /// For the moment before a rotation for a compromise activates its CA.
    package static func markAsCompromised(in record: inout ClusterRecord) {
        for list in [\ClusterRecord.issued, \.revoked] {
            for index in record[keyPath: list].indices where record[keyPath: list][index].isOfAgent {
                record[keyPath: list][index].isOfCompromisedCa = true
            }
        }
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
