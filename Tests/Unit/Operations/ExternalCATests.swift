// Externally managed CAs: their files are read and checked, but never written.

import Crypto
import IO
import Inventory
import InventorySupport
import Linux
import Rules
import TestSupport
import Testing

@Suite struct ExternalCATests {
    private static let year: Int64 = 365 * 86_400
    private let base = temporaryDirectory("given")
    private let now = Int64(Clock.wall() / 1_000_000_000)

    private func write(_ ca: CertificateAuthority, mode: UInt32 = 0o600) throws {
        try FileSystem.write(ca.certificate.pem, to: base + "/corp.crt", mode: 0o644)
        try FileSystem.write(ca.key.pem, to: base + "/corp.key", mode: mode)
    }

    private func corporate(ends seconds: Int64 = year) throws -> CertificateAuthority {
        try CertificateAuthority.create(name: "Corp CA", now: now, validitySeconds: seconds)
    }

    private func given() throws -> ClusterCAs {
        let files = "{mode: files, certificate: \(base)/corp.crt, key: {file: \(base)/corp.key}}"
        return try ClusterCAs.creatingIfMissing(
            StateDirectory(base, cluster: "main", uid: nil), try inventory(threeHosts("tls: {clientCA: \(files)}")))
    }

    @Test func `an external CA issues the same certificates as a managed one, and the other CA stays managed`() throws {
        let corp = try corporate()
        try write(corp)
        let caSet = try given()
        #expect(try !FileSystem.exists(base + "/main/pki/client-ca.key") && FileSystem.exists(base + "/main/pki/peer-ca.key"))
        let host = caSet.inventory.hosts[0]
        let csr = try CertificateSigningRequest.create(key: try PrivateKey.generate(), commonName: host.name)
        let leaf = try caSet.issue("server", host, csr.pem)
        let trusted = try Certificate.chain(pem: caSet.bundle(.client))
        #expect(CertificateKind.server.problem([leaf], nil, trusted: trusted, host, caSet.inventory, now: now) == nil)
        #expect(leaf.issuer == corp.certificate.subject)
        #expect(try Certificate.load(base + "/main/client/client.crt")[0].issuer == corp.certificate.subject)
        let issuing = try caSet.issueIntermediateCA(.client, host, csr.pem)
        #expect(issuing.pathLength == 0 && issuing.isCA)
    }

    @Test func `a CA with path length 0 cannot have intermediate CAs`() throws {
        let key = try PrivateKey.generate()
        var profile = CertificateTemplate(commonName: "Corp CA", usages: [], isCA: true, now: now, validitySeconds: Self.year)
        profile.pathLength = 0
        try write(try CertificateAuthority(certificate: try Certificate.selfSigned(profile, key), key: key))
        let caSet = try given()
        let host = caSet.inventory.hosts[0]
        let csr = try CertificateSigningRequest.create(key: try PrivateKey.generate(), commonName: host.name)
        #expect(throws: PKIError.self) { try caSet.issueIntermediateCA(.client, host, csr.pem) }
        #expect(try caSet.issue("server", host, csr.pem).commonName == host.name)
    }

    @Test func `expired CAs, leaf certificates, mismatched keys and world-readable keys are rejected`() throws {
        #expect(throws: PKIError.self) { try given() }
        try write(try corporate(ends: -1))
        #expect(throws: PKIError.self) { try given() }
        try write(try corporate(), mode: 0o644)
        #expect(throws: PKIError.self) { try given() }
        let corp = try corporate()
        try write(corp)
        try FileSystem.write(try PrivateKey.generate().pem, to: base + "/corp.key", mode: 0o600)
        #expect(throws: PKIError.self) { try given() }
        let key = try PrivateKey.generate()
        let leaf = try corp.issue(CertificateTemplate(commonName: "x", now: now, validitySeconds: Self.year), for: key)
        try FileSystem.write(leaf.pem, to: base + "/corp.crt", mode: 0o644)
        try FileSystem.write(key.pem, to: base + "/corp.key", mode: 0o600)
        #expect(throws: PKIError.self) { try given() }
        #expect(try !FileSystem.exists(base + "/main/client/client.crt"), "nothing was made")
    }

    @Test func `the inventory must name both the certificate and the key`() {
        func complaint(_ settings: String) -> String { diagnosticLines(threeHosts("tls: {clientCA: \(settings)}")).joined() }
        #expect(complaint("{mode: files, certificate: /a.crt}").contains("mode files needs key.file"))
        #expect(complaint("{mode: files, key: {file: /a.key}}").contains("mode files needs certificate"))
        #expect(complaint("{certificate: /a.crt}").contains("applies only to mode files"))
        #expect(complaint("{mode: files, certificate: /a.crt, key: {file: /a.key}}").isEmpty)
    }
}
