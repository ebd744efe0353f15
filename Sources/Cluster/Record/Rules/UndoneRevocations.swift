// What other records of the same chain have revoked, and the one in effect has not. Revocations only grow, so the cluster has then been
// rolled back, or a copy of its hosts has been operated (ADR 52).

import AgentProtocol

package struct UndoneRevocations: Sendable, Equatable {
    private var certificates: [AgentPB.IssuedCertificate] = []
    private var evictedFormerHosts: [String] = []
    private var distrustedCAs: [String] = []
    private var exposedCAs: [AgentPB.ExposedCA] = []
    private var exposedRecipients: [String] = []
    /// Hosts of the cluster that were evicted. Only another eviction can remove them.
    package private(set) var evictedHosts: [String] = []

    package init() {}

    package init(in record: ClusterRecord, accordingTo others: [ClusterRecord]) {
        #if PLANTED_DEFECTS
            if PlantedDefect.rollbackUndoesRevocations.isPlanted { return }
        #endif
        let others = others.filter { $0.origin == record.origin && $0.uid == record.uid }
        guard !others.isEmpty else { return }
        let hosts = Set(record.hosts.map(\.name))
        // A record forgets expired certificates. Hosts that were rolled back use their earlier ones again.
        let time = record.operation?.changed ?? 0
        var serials = Set(record.revoked.map(\.serial))
        certificates = others.flatMap(\.revoked).filter {
            $0.notAfter > time && !hosts.contains($0.owner) && serials.insert($0.serial).inserted
        }

        func missing(_ list: (ClusterRecord) -> [String]) -> [String] { Set(others.flatMap(list)).subtracting(list(record)).sorted() }
        evictedHosts = missing(\.evicted).filter(hosts.contains)
        evictedFormerHosts = missing(\.evicted).filter { !hosts.contains($0) }
        distrustedCAs = missing(\.distrustedCAs)
        exposedRecipients = missing(\.exposedRecipients)
        // A reclaim ends the entry of an agent CA without distrusting it.
        let ended = record.distrustedCAs + distrustedCAs
        for ca in others.flatMap(\.exposedCAs) where ca.role != CAKind.agent.rawValue && !ended.contains(ca.fingerprint) {
            if !(record.exposedCAs + exposedCAs).contains(ca) { exposedCAs.append(ca) }
        }
    }

    package var isEmpty: Bool { self == UndoneRevocations() }

    /// Those that `apply(to:now:)` shuts out, such as `operator bob, client shop`; nil if there are none.
    package var summary: String? {
        let holders = exposedCAs.map { AgentPB.IssuedCertificate.operatorPrefix + $0.holder }
        let owners = Set(certificates.map(\.owner) + evictedFormerHosts + holders).sorted().map { $0.contains(" ") ? $0 : "host \($0)" }
        let all = owners + distrustedCAs.map { "CA \($0.prefix(16))" } + exposedRecipients.map { "key \($0)" }
        return all.isEmpty ? nil : all.joined(separator: ", ")
    }

    package func apply(to record: inout ClusterRecord, now: Int64) {
        record.revoke(certificates, now: now)
        record.evicted += evictedFormerHosts.filter { !record.evicted.contains($0) }
        record.distrustedCAs += distrustedCAs.filter { !record.distrustedCAs.contains($0) }
        record.exposedCAs += exposedCAs.filter { !record.exposedCAs.contains($0) }
        record.exposedRecipients = Set(record.exposedRecipients + exposedRecipients).sorted()
    }
}
