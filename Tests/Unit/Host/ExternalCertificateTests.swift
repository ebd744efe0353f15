// Externally issued certificates are taken from a directory on the host when they are valid, and replaced when the files change. Covey
// never renews them.

import AgentProtocol
import Crypto
import Glibc
import IO
import Linux
import Rules
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Inventory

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
        + "  tls: {renewal: operator, clientCA: {mode: external, directory: /pki/kv}}\n"

    private final class Time { var now = Int64(Clock.wall() / 1_000_000_000) }

    private let base = temporaryDirectory("leaves")
    private let time = Time()
    private let corp: CorporateCA
    private let inventory: Inventory
    private let host: ManagedHost
    private var directory: String { base + "/kv2/pki/kv" }

    init() throws {
        let time = time
        corp = try CorporateCA(now: time.now)
        inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
        host = ManagedHost.make(
            base + "/kv2", RecordingBackend(), number: 2,
            time: { time.now })
    }

    private func put(_ kind: CertificateKind, days: Int64 = 90, change: (inout CertificateTemplate) -> Void = { _ in }) throws {
        try corp.put(kind, inventory.hosts[1], inventory, in: directory, days: days, change: change)
    }

    private func refusal(_ body: () throws -> some Any) -> String {
        do {
            _ = try body()
            return ""
        } catch { return (error as? AgentError)?.message ?? "\(error)" }
    }

    private func load(_ kind: CertificateKind) throws -> ExternalCertificate {
        try ExternalCertificate(kind, inventory.hosts[1], inventory, root: base + "/kv2", now: time.now, on: LinuxDisk())
    }

    /// Installs certificates as `apply` does. The cluster's own CA issues the peer certificates.
    private func certify() throws {
        try host.begin(Self.text, membership: .active())
        let header = host.header
        let asked = try host.step(
            GenerateKeysStep.self,
            AgentPB.RequestCertificatesRequest(header: header, names: ["server", "peer", "client"]))
        #expect(asked.requests.map(\.name) == ["peer"])
        let peers = try CertificateAuthority.create(name: "main peer CA", now: time.now, validitySeconds: 900 * CorporateCA.day)
        let profile = CertificateKind.peer.profile(inventory.hosts[1], inventory, now: time.now)
        let leaf = try peers.issue(profile, for: try CertificateSigningRequest(pem: asked.requests[0].pem))
        _ = try host.step(
            InstallCertificatesStep.self,
            AgentPB.InstallCertificatesRequest(
                header: header, certificates: [.init(name: "peer", pem: leaf.pem)],
                caBundles: [
                    .init(name: "client-ca", pem: peers.certificate.pem), .init(name: "peer-ca", pem: peers.certificate.pem),
                ]))
        _ = try host.render(Self.text)
        try host.end()
    }

    private func same(_ name: String) throws -> Bool {
        try FileSystem.read("\(directory)/\(name)") == FileSystem.read("\(host.paths.tls)/\(name)")
    }

    @Test func `two installs of the same certificates within one second do not collide`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        let (link, serial) = (host.paths.tls, "00112233445566")
        let generations = host.generations
        var used = [host.machine.linkTarget(link)]
        for number in 1...3 {
            let next = "\(host.paths.configuration)/next-\(number)"
            try FileSystem.makeDirectories(next, mode: 0o750)
            try FileSystem.write([UInt8(number)], to: next + "/which", mode: 0o600)
            try generations.activate(generations.newGenerationName(serial), from: next)
            #expect(try FileSystem.read(link + "/which") == [UInt8(number)])
            used.append(host.machine.linkTarget(link))
            // The state after a failed verification: the newest certificate is installed, but not in use.
            try host.machine.pointLink(link, to: used[0])
        }
        #expect(Set(used).count == 4 && used.dropFirst().allSatisfy { $0.hasSuffix("-00112233") }, "\(used)")

    }

    @Test func `external certificates are installed with their bundle, and so are later replacements`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        for name in ["server.crt", "server.key", "client.crt", "client.key", "client-ca.crt"] { #expect(try same(name), "\(name)") }
        #expect(try FileSystem.readWithMode(host.paths.tls + "/server.key").mode & 0o777 == 0o600)
        let seen = try host.observe()
        #expect(seen.certificates.filter(\.isExternal).map(\.name) == ["server", "client"])
        #expect(seen.certificates.allSatisfy { $0.problem.isEmpty } && host.certificates.dueKinds() == [])

        time.now += 70 * CorporateCA.day
        #expect(host.certificates.dueKinds() == [], "it is not ours to renew")
        try put(.server, days: 200)
        #expect(host.certificates.dueKinds() == [.server])
        let proof = try #require(try host.certificates.renewIfDue())
        #expect(try same("server.crt") && same("server.key") && same("client.crt"))
        try host.certificates.endRenewal(proof, "test", failure: nil)
        #expect(host.certificates.dueKinds() == [])
    }

    @Test func `an invalid external certificate is reported with its file and remedy, and nothing is installed`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        let used = try FileSystem.read(host.paths.tls + "/server.crt")
        let path = directory + "/server"
        let cases: [(String, () throws -> Void, String)] = [
            (
                "for another host", { try put(.server) { $0.hosts = ["10.0.0.3"] } },
                "server.crt is not valid for 10.0.0.2; have it reissued for 10.0.0.2, kv2"
            ),
            ("for clients only", { try put(.server) { $0.usages = [.client] } }, "(serverAuth, clientAuth)"),
            ("ended", { try put(.server, days: -1) }, "has expired"),
            ("begins later", { try put(.server) { $0.notBefore += 7_200 } }, "is not valid yet"),
            (
                "another key", { try FileSystem.write(try PrivateKey.generate().pem, to: path + ".key", mode: 0o600) },
                "does not match its private key"
            ),
            (
                "open to all",
                {
                    try put(.server); _ = chmod(path + ".key", 0o644)
                }, "chmod 600"
            ),
            ("no certificate", { try FileSystem.write([0x78], to: path + ".crt", mode: 0o644) }, "server.crt holds no certificate"),
            ("not there", { _ = unlink(path + ".key") }, "spec.tls.clientCA has mode external, so you must provide this file"),
            (
                "issued by another CA",
                {
                    try put(.server)
                    let other = try CorporateCA(now: time.now).ca
                    try FileSystem.write(other.certificate.pem, to: directory + "/client-ca.crt", mode: 0o644)
                }, "by a CA in "
            ),
        ]
        for (name, spoil, expected) in cases {
            for kind in [CertificateKind.server, .client] { try put(kind) }
            try spoil()
            let text = refusal { try load(.server) }
            #expect(text.contains(expected) && text.contains(directory), "\(name): \(text)")
            #expect(host.certificates.dueKinds() == [], "\(name): half of it is not taken, either")
            #expect(try host.observe().renewal.hasPrefix("failed: "), "\(name)")
            #expect(refusal { try certify() }.contains(expected), "\(name): nor by an operator")
            try host.end()
            #expect(try FileSystem.read(host.paths.tls + "/server.crt") == used, "\(name)")
        }
    }

}
