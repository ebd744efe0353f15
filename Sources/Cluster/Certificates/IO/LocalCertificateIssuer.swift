// Issues hosts' certificates with the CAs on this machine.

import Advice
import AgentProtocol
import Crypto
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package final class LocalCertificateIssuer: CertificateIssuer {
    private let loaded: Mutex<ClusterCAs>
    package var cas: ClusterCAs { loaded.withLock { $0 } }

    private let runtime: any Runtime
    private let rejectionCheck: RejectionCheck

    /// Returns a line for each port of the hosts that does not reject the certificates.
    package typealias RejectionCheck = @Sendable (ClusterCAs, [AgentPB.IssuedCertificate], [Inventory.Host]) async throws -> [String]

    package init(_ cas: ClusterCAs, _ runtime: any Runtime, rejectionCheck: @escaping RejectionCheck) {
        loaded = Mutex(cas)
        self.runtime = runtime
        self.rejectionCheck = rejectionCheck
    }

    /// Loads the CAs again after a rotation has changed them. This also updates the operator's own certificates.
    package func reload() throws(PKIError) {
        let current = try ClusterCAs(cas.directory, cas.inventory, now: runtime.now)
        loaded.withLock { $0 = current }
    }

    package func issueIntermediate(
        _ role: CARole, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]
    ) throws(OperationError) -> Issued {
        try issued(CAKind(role), to: host) { try cas.issueIntermediateCA(role, host, request, inventory: inventory) }
    }

    package func issueLeaf(_ kind: String, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]) throws(OperationError)
        -> Issued
    {
        let role = CertificateKind(rawValue: kind)?.ca ?? .client
        return try issued(CAKind(role), to: host) { try cas.issue(kind, host, request, inventory: inventory) }
    }

    private func issued(_ ca: CAKind, to host: Inventory.Host, _ issue: () throws -> Certificate) throws(OperationError) -> Issued {
        do {
            let certificate = try issue()
            var entry = AgentPB.IssuedCertificate(certificate, by: ca, owner: host.name)
            entry.address = host.address
            return (certificate.pem + cas.crossCertificate(ca), entry)
        } catch { throw OperationError(text: "cannot issue a certificate to \(host.name): \(error)") }
    }

    package func isCurrent(_ intermediate: AgentPB.CertificateState, _ role: CARole) -> Bool {
        guard let ca = cas.currentCA(CAKind(role)) else { return false }
        guard intermediate.issuer == ca.subject, intermediate.notAfter == ca.notAfter else { return false }
        // The user edits these bundles, and may give a new CA the name of the old one. Agents of earlier releases report none.
        guard role.settings(cas.inventory).files != nil, !intermediate.trustDigests.isEmpty else { return true }
        // The bundle was parsed when it was loaded.
        return intermediate.trustDigests == (try? trustedFingerprints(role))
    }

    package func checkHasCAs(of inventory: Inventory) throws(OperationError) {
        for role in CARole.allCases where role.settings(inventory).files?.certificate != role.settings(cas.inventory).files?.certificate {
            throw OperationError(
                .refused,
                text: "OUTDATED: spec.tls.\(role.rawValue)CA in your inventory file is not what is in effect. If the file is behind, run: "
                    + "\(Remedy.pull). If you have changed it, run: \(Remedy.apply)")
        }
    }

    package func checkAllowsIntermediates(_ role: CARole) throws(OperationError) {
        do throws(PKIError) { try cas.checkAllowsIntermediates(role) } catch { throw OperationError(.refused, text: "CERT: \(error)") }
    }

    package func errorOfClientsWithRoot(under inventory: Inventory) throws(OperationError) -> String? {
        do throws(PKIError) { return try ApplicationCertificates(cas).errorOfClientsWithRoot(under: inventory, now: runtime.now) } catch {
            throw OperationError(error)
        }
    }

    package func bundle(_ role: CARole) -> [UInt8] { cas.bundle(CAKind(role)) }

    package func fingerprint(_ role: CARole) -> String? { cas.localCA(CAKind(role)).map { Hexadecimal.encode($0.certificate.fingerprint) } }

    package func trustedFingerprints(_ role: CARole) throws(OperationError) -> [String] {
        do throws(PKIError) {
            return try Certificate.chain(pem: bundle(role)).map { Hexadecimal.encode($0.fingerprint) }
        } catch { throw OperationError(error) }
    }

    package func trustedSubjects(_ role: CARole) throws(OperationError) -> [String] {
        do throws(PKIError) { return try Certificate.chain(pem: bundle(role)).map(\.subject) } catch { throw OperationError(error) }
    }

    package var lostCAs: [CARole] { CARole.allCases.filter { cas.currentCA(CAKind($0)) != nil && cas.localCA(CAKind($0)) == nil } }

    package func replaceLostCA(_ role: CARole) throws(OperationError) {
        do throws(PKIError) {
            var store = try CAStore(cas.directory.pki, CAKind(role), on: cas.directory.disk)
            if store.next == nil { try store.createNext(now: cas.now, seconds: role.settings(cas.inventory).lifetime / 1_000_000_000) }
            try store.promoteNext(isBridged: false, operators: [], now: cas.now)
            try reload()
        } catch { throw OperationError(error) }
    }

    package func rotation(_ role: CARole) throws(OperationError) -> (old: [UInt8], new: [UInt8])? {
        do throws(PKIError) {
            guard let store = try store(role), let previous = store.previous else { return nil }
            return (previous.pem, store.current.pem)
        } catch { throw OperationError(error) }
    }

    package func backupCAs() throws(OperationError) -> [AgentPB.CertificateFile] {
        do throws(PKIError) {
            let store = try CAStore(cas.directory.pki, .agent, on: cas.directory.disk)
            return ClusterRecord.entries(ofBackupCAs: try store.backupCAs(), before: store.current)
        } catch { throw OperationError(error) }
    }

    package func evictedHosts() throws(OperationError) -> [String] { try cas.directory.evictedHosts() }

    package func isInherited() throws(OperationError) -> Bool { try cas.directory.isInherited() }

    package func recordOfKit() throws(OperationError) -> ClusterRecord? { try cas.directory.recordOfKit()?.content }

    package func retireReplacedCAs(_ record: ClusterRecord) throws(OperationError) -> [CARole] {
        var retired: [CARole] = []
        do {
            if try SharedCAs(cas.directory).adopt(record.sharedCAs) == .installed { try reload() }
            // A kit that was written during a rotation still has the previous CA, which would end up in the bundles of new hosts.
            var agents = try CAStore(cas.directory.pki, .agent, on: cas.directory.disk)
            var hasChanged = try agents.distrust(record.distrustedCAs)
            for role in CARole.allCases {
                guard var store = try store(role) else { continue }
                if let successor = record.successor(of: store.current.pem, role.rawValue) {
                    let older = try record.replacedCAs(CAKind(role)).filter {
                        !record.distrustedCAs.contains(Hexadecimal.encode($0.fingerprint))
                    }
                    try store.retireAll(for: successor, inheriting: older, now: cas.now)
                    retired.append(role)
                }
                if try store.distrust(record.distrustedCAs) { hasChanged = true }
            }
            if hasChanged || !retired.isEmpty { try reload() }
        } catch { throw OperationError(error) }
        return retired
    }

    /// Nil unless Covey manages the CA.
    private func store(_ role: CARole) throws(PKIError) -> CAStore? {
        guard cas.currentCA(CAKind(role)) != nil, role.settings(cas.inventory).files == nil else { return nil }
        return try CAStore(cas.directory.pki, CAKind(role), on: cas.directory.disk)
    }

    package func connectorUpdate(_ inventory: Inventory, _ record: ClusterRecord?) throws(OperationError) -> ConnectorUpdate {
        if !inventory.applications.allSatisfy(\.connectors.isEmpty) { try checkHasCAs(of: inventory) }
        do { return try ApplicationCertificates(cas).update(inventory, record, now: runtime.now) } catch { throw OperationError(error) }
    }

    package func issued() throws(OperationError) -> [AgentPB.IssuedCertificate] { try entries(cas.issuedIndex) }

    package func revoked() throws(OperationError) -> [AgentPB.IssuedCertificate] { try entries(cas.revoked).filter { !$0.isOfAgent } }

    private func entries(_ index: IssuedCertificateIndex) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        do throws(PKIError) { return try index.all(now: cas.now) } catch { throw OperationError(error) }
    }

    package func checkRejection(of revoked: [AgentPB.IssuedCertificate], by hosts: [Inventory.Host]) async throws(OperationError)
        -> [String]
    {
        do { return try await rejectionCheck(cas, revoked, hosts) } catch { throw OperationError(error) }
    }
}

extension ClusterRecord {
    private static let backupCAPrefix = "backups before "

    /// Records the earlier agent CAs whose backups stay valid for as long as `current` is trusted. They thus lapse with a stolen CA.
    package mutating func setBackupCAs(_ earlier: [Certificate], before current: Certificate) {
        caHistory.removeAll { $0.name.hasPrefix(Self.backupCAPrefix) }
        caHistory += Self.entries(ofBackupCAs: earlier, before: current)
    }

    fileprivate static func entries(ofBackupCAs earlier: [Certificate], before current: Certificate) -> [AgentPB.CertificateFile] {
        earlier.map { AgentPB.CertificateFile(name: backupCAPrefix + Hexadecimal.encode(current.fingerprint), pem: $0.pem) }
    }

    /// The predecessors of these agent CAs. They verify backups, and nothing else.
    package func backupCAs(before trusted: [Certificate]) throws -> [Certificate] {
        let names = trusted.map { Self.backupCAPrefix + Hexadecimal.encode($0.fingerprint) }
        return try caHistory.filter { names.contains($0.name) }.flatMap { try Certificate.chain(pem: $0.pem, source: "the cluster record") }
    }

    /// The CAs of this role that no longer issue certificates.
    package func replacedCAs(_ role: CAKind) throws -> [Certificate] {
        try caHistory.filter { $0.name == role.rawValue }.dropLast().flatMap {
            try Certificate.chain(pem: $0.pem, source: "the cluster record")
        }
    }
}
