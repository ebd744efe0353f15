// Externally issued certificates are taken from a directory on the host when they are valid, and replaced when the files change. Covey
// never renews them.

import AgentProtocol
import Crypto
import Glibc
import Inventory
import InventorySupport
import Linux
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import CoveyCLI
@testable import IO
@testable import Operations
@testable import Rules

/// A CA whose certificate the cluster knows, but not its key.
private struct CorporateCA {
    static let day: Int64 = 86_400
    let ca: CertificateAuthority
    let now: Int64

    init(now: Int64) throws {
        self.now = now
        ca = try CertificateAuthority.create(name: "Corp CA", now: now, validitySeconds: 900 * Self.day)
    }

    /// Writes a certificate to a host, as an external tool would.
    func put(
        _ kind: CertificateKind, _ host: Inventory.Host, _ inventory: Inventory, in directory: String, days: Int64 = 90,
        change: (inout CertificateTemplate) -> Void = { _ in }
    ) throws {
        try FileSystem.makeDirectories(directory)
        let key = try PrivateKey.generate()
        var profile = CertificateTemplate(
            commonName: "svc", hosts: kind.names(host, inventory), usages: kind.usages, now: now, validitySeconds: days * Self.day)
        change(&profile)
        try FileSystem.write(try ca.issue(profile, for: key).pem, to: "\(directory)/\(kind.rawValue).crt", mode: 0o644)
        try FileSystem.write(key.pem, to: "\(directory)/\(kind.rawValue).key", mode: 0o600)
        try FileSystem.write(ca.certificate.pem, to: "\(directory)/\(kind.ca.bundle)", mode: 0o644)
    }
}

@Suite struct ExternalCertificateTests {
    private static let text =
        "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}\n"
        + "  tls: {clientCA: {mode: external, directory: /pki/kv}}\n"

    private final class Time { var now = Int64(Clock.wall() / 1_000_000_000) }

    private let base = temporaryDirectory("leaves")
    private let time = Time()
    private let corp: CorporateCA
    private let inventory: Inventory

    init() throws {
        let time = time
        corp = try CorporateCA(now: time.now)
        inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
    }

    private func refusal(_ body: () throws -> some Any) -> String {
        do {
            _ = try body()
            return ""
        } catch { return "\(error)" }
    }

    @Test func `the operator uses an external certificate, and no CA is created`() throws {
        let local = base + "/pki"
        let text = Self.text.replacing("/pki/kv", with: local)
        let inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
        let state = try StateDirectory(base + "/state", cluster: "main", uid: nil)
        #expect(throws: PKIError.self) { try ClusterCAs.creatingIfMissing(state, inventory) }
        try corp.put(.client, inventory.hosts[0], inventory, in: local)
        let caSet = try ClusterCAs.creatingIfMissing(state, inventory)
        #expect(try !FileSystem.exists(state.pki + "/client-ca.key") && FileSystem.exists(state.pki + "/peer-ca.key"))
        #expect(try Certificate.load(state.client + "/client.crt")[0].issuer == corp.ca.certificate.subject)
        #expect(try FileSystem.readWithMode(state.client + "/client.key").mode & 0o777 == 0o600)
        #expect(caSet.bundle(.client) == corp.ca.certificate.pem && caSet.localCA(.client) == nil)
        let csr = try CertificateSigningRequest.create(key: try PrivateKey.generate(), commonName: "kv1")
        #expect(refusal { try caSet.issue("server", inventory.hosts[0], csr.pem) }.contains("has mode external"))
        #expect(refusal { try caSet.issueIntermediateCA(.client, inventory.hosts[0], csr.pem) }.contains("has mode external"))
        try corp.put(.client, inventory.hosts[0], inventory, in: local, days: -1)
        #expect(refusal { try ClusterCAs.creatingIfMissing(state, inventory) }.contains("obtain a new operator certificate"))
    }

    @Test func `the inventory must name the directory`() {
        func complaint(_ settings: String) -> String { diagnosticLines(threeHosts("tls: {peerCA: \(settings)}")).joined() }
        #expect(complaint("{mode: external}").contains("mode external needs directory"))
        #expect(complaint("{directory: /pki}").contains("applies only to mode external"))
        #expect(complaint("{mode: external, directory: /pki, certificate: /a.crt}").contains("applies only to mode files"))
        #expect(complaint("{mode: external, directory: /pki}").isEmpty)
    }
}
