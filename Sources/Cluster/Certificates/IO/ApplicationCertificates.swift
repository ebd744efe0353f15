// Issues the applications' certificates with the client CA on this machine, and signs the CAs that connectors are to trust (ADR 55).

import Advice
import AgentProtocol
import Crypto
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package struct ApplicationCertificates {
    /// Two for each rotation. A connector that has missed more must be connected again.
    private static let trustEntriesMax = 8
    package static let passwordBytes = 16

    private let cas: ClusterCAs

    package init(_ cas: ClusterCAs) { self.cas = cas }

    /// A password, and its hash as etcd stores it.
    package static func newPassword() throws(PKIError) -> (password: String, hash: String) {
        let password = Hexadecimal.encode(SecureRandom.bytes(passwordBytes))
        // Nobody can guess 128 bits, so a higher cost would only slow down each login.
        guard let hash = Bcrypt(cost: Bcrypt.costs.lowerBound).hash(Array(password.utf8)) else {
            throw .library(what: "a password", reason: "cannot be hashed")
        }
        return (password, String(decoding: hash, as: UTF8.self))
    }

    /// The certificate ends with the CA at the latest. With a password it has no common name, which the JSON gateway would refuse.
    package func issue(
        to name: String, isDeclared: Bool, key: PrivateKey, passwordHash: String = "", seconds: Int64?, now: Int64
    ) throws(PKIError) -> (leaf: Certificate, credential: AgentPB.IssuedCertificate) {
        let issuer = try cas.issuer(.client)
        let owner = AgentPB.IssuedCertificate.applicationPrefix + name
        let user = AgentPB.IssuedCertificate(owner: owner, isDeclared: isDeclared).user
        let left = issuer.certificate.notAfter - now
        var template = CertificateTemplate(
            commonName: passwordHash.isEmpty ? user : "", organizations: [cas.inventory.name], usages: [.client], now: now,
            validitySeconds: min(seconds ?? left, left))
        template.setUnits(uid: cas.inventory.uid)
        if !passwordHash.isEmpty { template.units.append("application:" + name) }
        try checkOwnCA(needsRoots: !passwordHash.isEmpty, now: now)
        try template.excludeFromPeerPorts(issuer: issuer)
        let leaf = try issuer.issue(template, for: key)
        var credential = AgentPB.IssuedCertificate(leaf, by: .client, owner: owner)
        credential.notBefore = leaf.notBefore
        credential.passwordHash = passwordHash
        credential.isDeclared = isDeclared
        let others = try Certificate.chain(pem: cas.bundleForClients).map(\.fingerprint).filter { $0 != issuer.certificate.fingerprint }
        credential.cas = ([issuer.certificate.fingerprint] + others).map { Hexadecimal.encode($0) }
        return (leaf, credential)
    }

    /// Refuses files of the user's with which an application could not connect, or could do too much.
    private func checkOwnCA(needsRoots: Bool, now: Int64) throws(PKIError) {
        guard let path = cas.inventory.clientCA.files?.certificate, let issuer = cas.localCA(.client) else { return }
        let guide = "docs/how-to/use-your-own-ca.md"
        let bundle = try Certificate.chain(pem: cas.bundle(.client))
        // Before Python 3.13, a chain must end with a self-signed certificate.
        if needsRoots, let orphan = bundle.first(where: { one in !bundle.contains { $0.subject == one.issuer } }) {
            throw .library(what: path, reason: "Patroni cannot verify \(orphan.subject) without \(orphan.issuer). Append that CA: \(guide)")
        }
        if needsRoots, let reason = try errorUpToRoot(issuer, bundle, cas.inventory, now: now) {
            let advice = "Append the right root, and check its name constraints. If it limits the path, set spec.tls.renewal: operator"
            throw .library(what: path, reason: "Patroni could not verify the members: \(reason). \(advice): \(guide)")
        }
        var trial = CertificateTemplate(commonName: "trial", usages: [.client], now: now, validitySeconds: 60)
        if try !trial.excludeFromPeerPorts(issuer: issuer), try peersMayTrust(issuer.certificate) {
            let advice = "Give the peers a CA of their own, or permit that address: \(guide)"
            throw .library(what: path, reason: "an application could act as a member, because this CA must not certify 0.0.0.0. \(advice)")
        }
    }

    /// Why a client that trusts only the root above the user's CA would reject the members. Nil if the file lacks that root.
    func errorOfClientsWithRoot(under inventory: Inventory, now: Int64) throws(PKIError) -> String? {
        guard let own = try ExternalCA(cas.inventory.clientCA, now: now, cas.directory.disk.pki) else { return nil }
        let top = own.chain.last ?? own.ca.certificate
        let roots = try Certificate.chain(pem: own.bundle).filter { $0.subject == $0.issuer && top.isSigned(by: $0) }
        return roots.isEmpty ? nil : try errorUpToRoot(own.ca, own.chain + roots, inventory, now: now)
    }

    /// Verifies a chain like a member's. Other clients stop at the first CA that they trust, and so ignore the limits of those above it.
    private func errorUpToRoot(_ issuer: CertificateAuthority, _ bundle: [Certificate], _ inventory: Inventory, now: Int64) throws(PKIError)
        -> String?
    {
        let key = try PrivateKey.generate()
        var signer = issuer
        if inventory.renewsOnHosts {
            let profile = CertificateTemplate(
                commonName: "host", organizations: [inventory.name], usages: [], isCA: true, now: now, validitySeconds: 60)
            signer = try CertificateAuthority(certificate: issuer.issue(profile, for: key), key: key)
        }
        let roots = bundle.filter { $0.subject == $0.issuer }
        for host in inventory.hosts {
            let chain =
                [try signer.issue(CertificateKind.server.profile(host, inventory, now: now), for: key), signer.certificate] + bundle
            guard let error = CertificateChainVerifier.verificationError(chain, trusted: roots, usages: [.server], at: nil) else {
                continue
            }
            return "\(error) for \(CertificateKind.server.names(host, inventory).joined(separator: ", "))"
        }
        return nil
    }

    private func peersMayTrust(_ ca: Certificate) throws(PKIError) -> Bool {
        guard cas.inventory.peerCA.files != nil else { return cas.inventory.peerCA.externalDirectory != nil }
        let trusted = try Certificate.chain(pem: cas.bundle(.peer))
        return try Certificate.chain(pem: cas.bundle(.client)).contains { one in
            trusted.contains { $0.fingerprint == one.fingerprint || $0.subject == ca.issuer }
        }
    }

    func update(_ inventory: Inventory, _ record: ClusterRecord?, now: Int64) throws -> ConnectorUpdate {
        // The files may have changed since the credentials were issued.
        let ended = record.map { AgentPB.IssuedCertificate.ended(in: $0, by: inventory) } ?? []
        let valid = (record?.credentials ?? []).filter { $0.notAfter > now && !ended.contains($0) }
        if !valid.isEmpty { try checkOwnCA(needsRoots: valid.contains { !$0.passwordHash.isEmpty }, now: now) }
        var update = ConnectorUpdate()
        let published = record?.connectorTrust ?? []
        guard inventory.applications.contains(where: { !$0.connectors.isEmpty }) else {
            if !published.isEmpty { update.trust = [] }
            return update
        }
        guard let ca = cas.localCA(.client) else { return update }
        let history = try published.map { try AgentPB.ConnectorTrust(decoding: $0.payload) }
        func fingerprints(_ bundle: [UInt8]) throws -> Set<[UInt8]> { Set(try Certificate.chain(pem: bundle).map(\.fingerprint)) }
        let current = try fingerprints(cas.bundleForClients)
        // A new connector knows only the CA that issues. With the user's CAs, that changes while the set stays the same.
        let hasOtherSigner = cas.inventory.clientCA.files != nil && published.last?.verified(by: [ca.certificate]) == nil
        if let uid = record?.uid, try hasOtherSigner || history.last.map({ try fingerprints($0.bundle) }) != current {
            let payload = AgentPB.ConnectorTrust(uid: uid, number: max(now, (history.last?.number ?? 0) + 1), bundle: cas.bundleForClients)
            update.trust = published.suffix(Self.trustEntriesMax - 1) + [try AgentPB.SignedConnectorTrust(payload, by: ca.key)]
        }
        // A connector follows signatures from the one CA that it was shown, so it is not enough for that CA to be in a bundle.
        let signatures = update.trust ?? published
        let listed = try (history.map(\.bundle) + [cas.bundleForClients]).flatMap { try Certificate.chain(pem: $0) }
        func canFollow(_ entry: ConnectorEntry) -> Bool {
            let shown = listed.filter { entry.trusts(caFingerprint: $0.fingerprint) }
            return entry.trusts(caFingerprint: ca.certificate.fingerprint) || signatures.contains { $0.verified(by: shown) != nil }
        }
        let admitted = record?.inventory.inventory.applications.flatMap(\.connectors).map(\.entry) ?? []
        for application in inventory.applications {
            for connector in application.connectors {
                let id = connector.entry.id
                if let last = record?.credentials.last(where: { $0.connector == id }) {
                    guard try isDue(Certificate(der: last.der), application, ca.certificate, now: now) else { continue }
                } else if !canFollow(connector.entry) {
                    // A recovery may have lost the CA that it knows. That is a finding, and must not block other changes.
                    if record?.activeMembership != nil, admitted.contains(connector.entry) { continue }
                    throw OperationError(.refused, text: Self.foreignCA(application, connector))
                }
                let key = try PrivateKey.publicKey(pem: connector.entry.publicKeyPEM, source: "the connector on \(connector.name)")
                var (leaf, credential) = try issue(
                    to: application.name, isDeclared: true, key: key, passwordHash: connector.entry.passwordHash,
                    seconds: application.lifetime, now: now)
                credential.connector = id
                credential.der = leaf.der
                credential.cas = Array(credential.cas.prefix(1))
                update.credentials.append(credential)
            }
        }
        return update
    }

    private func isDue(_ leaf: Certificate, _ application: Application, _ ca: Certificate, now: Int64) -> Bool {
        guard CertificateChainVerifier.verificationError([leaf], trusted: [ca], usages: [.client], at: now) == nil else { return true }
        let end = min(application.lifetime.map { now + $0 } ?? .max, ca.notAfter)
        let isOld = leaf.notAfter - now < (leaf.notAfter - leaf.notBefore) / 3
        // The lifetime may have been changed. An hour allows for another operator's clock.
        return end < leaf.notAfter - 3_600 || end > leaf.notAfter && (isOld || application.lifetime == nil)
    }

    private static func foreignCA(_ application: Application, _ connector: Application.Connector) -> String {
        "APPLICATIONS: the connector of \(application.name) on \(connector.name) was shown a CA that is not this cluster's. It has reached "
            + "another cluster or an impostor, or it predates a change of the CA.\nApply the inventory without its entry. Then run on that "
            + "host, and use the new entry: \(Remedy.connect(application: application.name))"
    }
}

extension AgentPB.SignedConnectorTrust {
    private static func message(_ payload: [UInt8]) -> [UInt8] { Array("covey connector trust\0".utf8) + payload }

    init(_ trust: AgentPB.ConnectorTrust, by key: PrivateKey) throws(PKIError) {
        let payload = trust.encoded()
        self.init(payload: payload, signature: try DetachedSignature.make(key, Self.message(payload)))
    }

    /// Nil unless one of these CAs has signed it.
    package func verified(by cas: [Certificate]) -> AgentPB.ConnectorTrust? {
        guard cas.contains(where: { DetachedSignature.isValid($0.publicKey, Self.message(payload), signature) }) else { return nil }
        // Anybody may have sent this, so what cannot be decoded is ignored like a wrong signature.
        return try? AgentPB.ConnectorTrust(decoding: payload)
    }
}
