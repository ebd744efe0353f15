// The certificates of a local cluster. There are two CAs, because a client must not be able to act as a member. Each member
// has one certificate for clients and one for members, and the operator has one. Good certificates are kept; those that are due, do
// not fit or cannot be read are replaced with new keys.

import Certificates
import ClusterIO
import Crypto
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives

struct LocalCertificates {
    private static let second: Int64 = 1_000_000_000

    let directory: StateDirectory
    let inventory: Inventory
    /// Seconds since 1970.
    let now: Int64
    /// What was created, one line each.
    private(set) var events: [String] = []

    init(_ directory: StateDirectory, _ inventory: Inventory, now: Int64) {
        self.directory = directory
        self.inventory = inventory
        self.now = now
    }

    mutating func ensure() throws(PKIError) {
        for role in CARole.allCases where role.settings(inventory).externalDirectory != nil {
            throw .library(
                what: "spec.tls.\(role.rawValue)CA",
                reason: "mode external requires agents; remove it, because covey up issues its own certificates")
        }
        for role in CARole.allCases where role.settings(inventory).isNone {
            throw .library(
                what: "spec.tls.\(role.rawValue)CA", reason: "mode none requires agents; remove it, because covey up always uses TLS")
        }
        let clients = try ca(.client)
        let peers = try ca(.peer)
        for host in inventory.voters {
            let tls = directory.tls(host.name)
            try PKIFileSystem.makeDirectories(tls)
            let newClientCA = try copy(clients.certificate, to: "\(tls)/\(CertificateFiles.clientCA)")
            let newPeerCA = try copy(peers.certificate, to: "\(tls)/\(CertificateFiles.peerCA)")
            let names =
                [host.address, host.name, "localhost", "127.0.0.1", "::1"] + (inventory.extraNames[host.name] ?? [])
            try leaf(
                "server certificate of \(host.name)", clients, "\(tls)/\(CertificateFiles.server)",
                "\(tls)/\(CertificateFiles.serverKey)", profile(host.name, names), newCA: newClientCA)
            // Members connect by peer URL and recognize each other by address.
            try leaf(
                "peer certificate of \(host.name)", peers, "\(tls)/\(CertificateFiles.peer)",
                "\(tls)/\(CertificateFiles.peerKey)", profile(host.name, [host.address, host.name]),
                newCA: newPeerCA)
        }
        try PKIFileSystem.makeDirectories(directory.client)
        let newCA = try copy(clients.certificate, to: directory.client + "/ca.crt")
        // When users are enabled, a certificate with this name is the user root.
        var operatorProfile = profile("root", [])
        operatorProfile.usages = [.client]
        try leaf(
            "operator certificate", clients, directory.client + "/client.crt", directory.client + "/client.key",
            operatorProfile,
            newCA: newCA)
    }

    private func profile(_ name: String, _ hosts: [String]) -> CertificateTemplate {
        var seen: Set<String> = []
        return CertificateTemplate(
            commonName: name, organizations: [inventory.name], hosts: hosts.filter { seen.insert($0).inserted },
            usages: [.server, .client], now: now, validitySeconds: inventory.leafLifetime / Self.second)
    }

    // MARK: CAs

    /// The existing CA; nil before the first start.
    func existing(_ role: CARole) throws(PKIError) -> CertificateAuthority? {
        if let given = try ExternalCA(role.settings(inventory), now: now) { return given.ca }
        let (certificate, key) = files(role)
        // The key is written first, so an interrupted bootstrap can leave it alone. Once members have run they trust the CA, and a
        // missing certificate is an error.
        let isInUse = try PKIFileSystem.exists(key) && inventory.hosts.contains { directory.hasData($0.name) }
        guard try PKIFileSystem.exists(certificate) || isInUse else { return nil }
        guard let first = try Certificate.load(certificate).first else { throw .noCertificate(source: certificate) }
        let ca = try CertificateAuthority(certificate: first, key: PrivateKey.load(key, mustBePrivate: true))
        guard first.secondsLeft(now: now) > 0 else {
            throw .library(
                what: certificate,
                reason: "the \(role.rawValue) CA has expired; move it and its key aside, and covey up will create a new one")
        }
        return ca
    }

    private func files(_ role: CARole) -> (certificate: String, key: String) {
        ("\(directory.pki)/\(role.rawValue)-ca.crt", "\(directory.pki)/\(role.rawValue)-ca.key")
    }

    private mutating func ca(_ role: CARole) throws(PKIError) -> CertificateAuthority {
        if let there = try existing(role) { return there }
        let (certificate, key) = files(role)
        let lifetime = role.settings(inventory).lifetime
        try PKIFileSystem.makeDirectories(directory.pki)
        let made = try CertificateAuthority.create(
            name: "\(inventory.name) \(role.rawValue) CA", organizations: [inventory.name], now: now,
            validitySeconds: lifetime / Self.second)
        try PKIFileSystem.write(made.key.pem, to: key, mode: 0o600)
        try PKIFileSystem.write(made.certificate.pem, to: certificate, mode: 0o644)
        events.append("created the \(role.rawValue) CA, valid \(DurationText.format(lifetime))")
        return made
    }

    /// True when there was another CA, or none. The certificates that it issued are then of no use.
    private func copy(_ certificate: Certificate, to path: String) throws(PKIError) -> Bool {
        // An unreadable copy is simply written again.
        if let there = try? Certificate.load(path).first, there.fingerprint == certificate.fingerprint { return false }
        try PKIFileSystem.write(certificate.pem, to: path, mode: 0o644)
        return true
    }

    // MARK: Leaves

    private mutating func leaf(
        _ what: String, _ ca: CertificateAuthority, _ path: String, _ keyPath: String,
        _ profile: CertificateTemplate,
        newCA: Bool
    ) throws(PKIError) {
        guard let reason = reissueReason(path, keyPath, profile, newCA) else { return }
        let key = try PrivateKey.generate()
        let certificate = try ca.issue(profile, for: key)
        // A server that reads the files in between sees a mismatched pair. It keeps the old one and retries.
        try PKIFileSystem.write(key.pem, to: keyPath, mode: 0o600)
        try PKIFileSystem.write(certificate.pem, to: path, mode: 0o644)
        events.append(
            "issued the \(what)\(reason.isEmpty ? "" : " (\(reason))"), valid \(DurationText.format(inventory.leafLifetime))"
        )
    }

    /// Why the pair must be made; nil when the one on disk is good, empty when there is none.
    private func reissueReason(_ path: String, _ keyPath: String, _ profile: CertificateTemplate, _ newCA: Bool) -> String? {
        guard FileSystem.mayExist(path), FileSystem.mayExist(keyPath) else { return "" }
        // A new pair solves any problem with the files.
        guard let certificate = try? Certificate.load(path).first, let key = try? PrivateKey.load(keyPath),
            certificate.belongs(to: key)
        else { return "the old one cannot be read" }
        if newCA { return "the old one was issued by another CA" }
        let life = certificate.notAfter - certificate.notBefore
        if Double(now - certificate.notBefore) >= Double(life) * inventory.renewAt {
            return certificate.notAfter < now ? "the old one has expired" : "the old one is due for renewal"
        }
        if let missing = profile.hosts.first(where: { !certificate.isValid(forHost: $0) }) {
            return "the old one is not valid for \(missing)"
        }
        return nil
    }
}
