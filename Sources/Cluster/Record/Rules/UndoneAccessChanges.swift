// What other records of the same chain have granted or revoked, and the one in effect has not. Both lists only grow, so the cluster has
// then been rolled back, or a copy of its hosts has been operated (ADR 52).

import AgentProtocol

package struct UndoneAccessChanges: Sendable, Equatable {
    private var revoked: [AgentPB.IssuedCertificate] = []
    /// The members accept these anyway, but they can be revoked only while they are listed.
    private var issued: [AgentPB.IssuedCertificate] = []
    private var evictedFormerHosts: [String] = []
    private var distrustedCAs: [String] = []
    private var exposedCAs: [AgentPB.ExposedCA] = []
    private var formerHolders: [AgentPB.ExposedCA] = []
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
        // A record forgets expired certificates.
        let time = record.operation?.changed ?? 0
        let listed = Set(record.issued.map(\.serial))
        var serials = Set(record.revoked.map(\.serial))
        func isNew(_ certificate: AgentPB.IssuedCertificate) -> Bool {
            // Hosts that were rolled back use their earlier certificates again.
            let mayBeInUse = hosts.contains(certificate.owner) && (certificate.isOfAgent || listed.contains(certificate.serial))
            return certificate.notAfter > time && !mayBeInUse && serials.insert(certificate.serial).inserted
        }
        revoked = others.flatMap(\.revoked).filter(isNew)
        serials.formUnion(listed)
        issued = others.flatMap(\.issued).filter(isNew)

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
        // Without these entries, the repeated revocation of a full operator would hide that they keep CA keys.
        let shutOut = Set(revoked.compactMap(\.operatorName))
        for ca in others.flatMap(\.formerHolders) where shutOut.contains(ca.holder) && !ended.contains(ca.fingerprint) {
            if !formerHolders.contains(ca) { formerHolders.append(ca) }
        }
    }

    package var isEmpty: Bool { self == UndoneAccessChanges() }

    /// What `apply(to:now:)` repeats, such as `the revocation of client shop, operator bob`; nil if that is nothing.
    package var summary: String? {
        func names(_ owners: [String]) -> [String] { Set(owners.map { $0.contains(" ") ? $0 : "host \($0)" }).sorted() }
        let holders = exposedCAs.map { AgentPB.IssuedCertificate.operatorPrefix + $0.holder }
        let keys = distrustedCAs.map { "CA \($0.prefix(16))" } + exposedRecipients.map { "key \($0)" }
        let parts = [
            (title: "the revocation of ", names: names(revoked.map(\.owner) + evictedFormerHosts + holders) + keys),
            (title: "the grant to ", names: names(issued.map(\.owner))),
        ].filter { !$0.names.isEmpty }
        return parts.isEmpty ? nil : parts.map { $0.title + $0.names.joined(separator: ", ") }.joined(separator: ", and ")
    }

    package func apply(to record: inout ClusterRecord, now: Int64) {
        record.issued += issued.filter { !record.issued.contains($0) }
        record.revoke(revoked, now: now, endsAccess: true)
        record.evicted += evictedFormerHosts.filter { !record.evicted.contains($0) }
        record.distrustedCAs += distrustedCAs.filter { !record.distrustedCAs.contains($0) }
        record.exposedCAs += exposedCAs.filter { !record.exposedCAs.contains($0) }
        record.formerHolders += formerHolders.filter { !record.formerHolders.contains($0) }
        record.exposedRecipients = Set(record.exposedRecipients + exposedRecipients).sorted()
    }
}

extension VerifiedRecord {
    /// Whether this record cannot be in effect, because no host has it, and a majority that would have had to accept it or its ancestor has
    /// an earlier one. Either they were rolled back, or it was never decided, or it was decided in a copy of them.
    package func isRefuted(by reports: [String: AgentPB.ObserveResponse]) -> Bool {
        #if PLANTED_DEFECTS
            if PlantedDefect.storedRecordOverridesHosts.isPlanted { return false }
        #endif
        let payloads = reports.compactMapValues(\.record?.payload).filter { !$0.value.isEmpty }
        guard !payloads.values.contains(signed.payload) else { return false }
        // Signatures are not checked, because this record may have revoked their signer. What cannot be decoded claims nothing.
        let claims = payloads.compactMapValues { try? ClusterRecord(payload: $0) }
        guard claims.values.allSatisfy({ $0.origin == content.origin && $0.order(relativeTo: content) == .older }) else { return false }
        if content.acceptors.isMajority({ claims[$0] != nil }) { return true }
        // Only a recovery, which begins an era, goes on without a majority of the earlier voters. One host alone could name any voters.
        return claims.contains { host, claim in
            let holders = claim.acceptors.filter { payloads[$0] == payloads[host] }
            return claim.ballot.era == content.ballot.era && Set(holders).count > 1 && claim.acceptors.isMajority(holders.contains)
        }
    }
}
