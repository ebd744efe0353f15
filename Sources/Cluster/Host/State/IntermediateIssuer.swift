// A host that holds an issuing authority. Its key is made on this host and certified by the operator's authority. It issues
// certificates when agents of other hosts ask; each agent can ask only for its own host, and the inventory decides what the
// certificate says.

import AgentAPI
import Certificates
import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf

package struct IntermediateIssuer: HostedClusterComponent {
    let hosted: HostedCluster

    func intermediates() -> [AgentPB.CertificateState] {
        IntermediateCAKind.allCases.compactMap { role in
            // An authority without its key, or one that cannot be read, is not held.
            guard let held = try? ca(role) else { return nil }
            let certificate = held.certificate
            return AgentPB.CertificateState(
                name: role.rawValue, serial: Hexadecimal.encode(certificate.serial), issuer: certificate.issuer,
                notBefore: certificate.notBefore, notAfter: certificate.notAfter,
                fingerprint: Hexadecimal.encode(certificate.fingerprint),
                problem: certificate.hasNameConstraints ? "" : IntermediateCAKind.unconfined)
        }
    }

    private func ca(_ role: IntermediateCAKind) throws(PKIError) -> CertificateAuthority {
        let path = "\(directories.intermediatesDirectory(cluster))/\(role.rawValue)"
        return try CertificateAuthority(
            certificate: try Certificate.load(path + ".crt")[0], key: try PrivateKey.load(path + ".key", mustBePrivate: true))
    }

    /// `caller`: the name in the caller's certificate.
    package func issueCertificates(
        _ request: AgentPB.IssueCertificatesRequest, caller: String
    ) throws(GRPCStatus) -> AgentPB.IssueCertificatesResponse {
        guard caller == "agent:\(request.host)" else {
            throw GRPCStatus(.permissionDenied, "\"\(caller)\" is not authorized to request certificates for \(request.host)")
        }
        if request.requests.contains(where: { $0.name == AgentIdentity.name }) { return try issueAgentCertificate(request) }
        let joiningInventory = try inventoryOfJoiningHost(request.host)
        guard let inventory = joiningInventory ?? hosted.inventory else {
            throw GRPCStatus(.failedPrecondition, "\(host.name) has no inventory for cluster \(request.cluster)")
        }
        let members = try hosted.records.ledger()?.members ?? []
        guard let asking = inventory.hosts.first(where: { $0.name == request.host }),
            joiningInventory != nil || members.contains(where: { $0.name == request.host })
        else {
            throw GRPCStatus(.permissionDenied, "\(request.host) is not a member of \(request.cluster)")
        }
        let kinds = try request.requests.map { file throws(GRPCStatus) in
            guard let kind = CertificateKind(rawValue: file.name) else {
                throw GRPCStatus(.invalidArgument, "unknown certificate kind \"\(file.name)\"")
            }
            return kind
        }
        for kind in kinds where !kind.ca.settings(inventory).issuers.contains(host.name) {
            throw GRPCStatus(
                .failedPrecondition, "\(host.name) is not configured to hold an intermediate \(kind.ca.rawValue) CA")
        }
        // First certificates disturb nobody; only renewals take turns.
        if joiningInventory == nil, let other = hosted.renewalThrottle.begin(request.host, now: now) {
            throw GRPCStatus(AgentStatusCode.renewalInProgress, "hosts renew certificates one at a time, and \(other) is renewing now")
        }
        var response = AgentPB.IssueCertificatesResponse()
        for (kind, file) in zip(kinds, request.requests) {
            response.certificates.append(
                AgentPB.CertificateFile(name: file.name, pem: try issue(kind, file.pem, asking, inventory)))
        }
        for role in Set(kinds.map(\.ca)).sorted(by: { $0.rawValue < $1.rawValue }) {
            response.caBundles.append(AgentPB.CertificateFile(name: "\(role.rawValue)-ca", pem: try trustBundle(role)))
        }
        try recordIssued(kinds.map(\.rawValue).joined(separator: ", "), to: request)
        return response
    }

    /// Recorded in the journal of steps, although it belongs to no operation there, and in the system's journal.
    func recordIssued(_ what: String, to request: AgentPB.IssueCertificatesRequest) throws(GRPCStatus) {
        try hosted.records.appendToJournal(
            .init(
                operation: "issue", epoch: hostState.lastOperation(cluster)?.epoch ?? 0, step: "issue", phase: .done,
                evidence: "\(what) of \(request.host)"))
        HostEvent.certificatesIssued(what).emit(on: request.host, of: cluster)
    }

    /// The bundle that came with the authority, or the one that this host's member trusts; empty when there is neither.
    private func trustBundle(_ role: CARole) throws(GRPCStatus) -> [UInt8] {
        for path in [
            "\(directories.intermediatesDirectory(cluster))/\(role.rawValue).bundle", "\(directories.tls(cluster))/\(role.bundle)",
        ] {
            if let bytes = try perform({ try FileSystem.readIfExists(path) }) { return bytes }
        }
        return []
    }

    private func issue(
        _ kind: CertificateKind, _ pem: [UInt8], _ asking: Inventory.Host, _ inventory: Inventory
    ) throws(GRPCStatus) -> [UInt8] {
        try issue(
            IntermediateCAKind(kind.ca), pem, of: asking.name, kind.profile(asking, inventory, now: now),
            owner: asking.name)
    }

    /// Returns the certificate, followed by that of the issuing authority. `name`: the name that the request must have; `owner`:
    /// the host.
    func issue(
        _ role: IntermediateCAKind, _ pem: [UInt8], of name: String, _ profile: CertificateTemplate, owner: String
    ) throws(GRPCStatus) -> [UInt8] {
        let now = now
        do throws(PKIError) {
            let ca = try ca(role)
            let request = try CertificateSigningRequest(pem: pem)
            guard request.commonName == name else {
                throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for \(name)")
            }
            guard ca.certificate.notAfter > now else {
                throw .library(what: "the intermediate CA on \(host.name)", reason: "has expired; run: covey ca distribute")
            }
            var profile = profile
            profile.notAfter = min(profile.notAfter, ca.certificate.notAfter)
            let leaf = try ca.issue(profile, for: request)
            // Recorded before it is handed out, because a certificate that is not in the book could not be revoked.
            try IssuedCertificateIndex(directories.issued(cluster)).add([.init(leaf, by: role, owner: owner)], now: now)
            // The issuing authority's own certificate is added for those who do not trust the present root yet.
            return leaf.pem + (try PKIFileSystem.read("\(directories.intermediatesDirectory(cluster))/\(role.rawValue).crt"))
        } catch {
            if case .file = error {
                throw GRPCStatus(
                    .failedPrecondition,
                    "the intermediate \(role.rawValue) CA is missing on \(host.name); run: covey ca distribute"
                )
            }
            throw GRPCStatus(.failedPrecondition, "\(host.name): \(error)")
        }
    }

    /// For a host in the inventory, member or spare, whose agent asks with its present identity.
    func issueAgentCertificate(_ request: AgentPB.IssueCertificatesRequest) throws(GRPCStatus) -> AgentPB.IssueCertificatesResponse {
        guard request.requests.count == 1, let inventory = hosted.inventory else {
            throw GRPCStatus(.failedPrecondition, "\(host.name) has no inventory for cluster \(request.cluster)")
        }
        guard let asking = inventory.hosts.first(where: { $0.name == request.host }) else {
            throw GRPCStatus(.permissionDenied, "\(request.host) is not a host of \(request.cluster)")
        }
        guard IntermediateCAKind.agent.issuerHosts(inventory).contains(host.name) else {
            throw GRPCStatus(.failedPrecondition, "\(host.name) is not configured to hold an intermediate agent CA")
        }
        if let other = hosted.renewalThrottle.begin(request.host, now: now) {
            throw GRPCStatus(AgentStatusCode.renewalInProgress, "hosts renew certificates one at a time, and \(other) is renewing now")
        }
        let profile = AgentIdentity.profile(asking, request.cluster, now: now)
        let pem = try issue(
            .agent, request.requests[0].pem, of: AgentIdentity.commonName(asking.name), profile, owner: asking.name)
        try recordIssued("agent certificate", to: request)
        return AgentPB.IssueCertificatesResponse(certificates: [.init(name: AgentIdentity.name, pem: pem)])
    }

    /// The inventory file by which a host is about to become a member, for the holder.
    func inventoryOfJoiningHost(_ name: String) throws(GRPCStatus) -> Inventory? {
        guard let operation = try hosted.records.lastOperation(), operation.state == "open" else { return nil }
        if !operation.isOwnedByAgent {
            // When the operator has no authorities: the hosts in the operation's inventory may ask, each for itself.
            let inventory = (try? InventoryFile.parse(Array(operation.inventory.utf8), "inventory"))?.inventory
            return inventory?.hosts.contains { $0.name == name } == true ? inventory : nil
        }
        _ = hostState.hostInventory?.reloadIfChanged()
        guard let content = hosted.operationLock.localInventory(), content.isSame(as: operation.inventory),
            content.inventory.voters.contains(where: { $0.name == name })
        else { return nil }
        let ledger = try hosted.records.ledger()
        let isMember = ledger?.state == .active && ledger?.members.contains { $0.name == name && $0.wasStarted } == true
        return isMember ? nil : content.inventory
    }
}
