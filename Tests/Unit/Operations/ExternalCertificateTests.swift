// Externally issued certificates are taken from a directory on the host when they are valid, and replaced when the files change. Covey
// never renews them.

import Crypto
import GRPC
import Glibc
import Inventory
import InventorySupport
import Linux
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import Certificates
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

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
    private let hostState: HostState
    private var directory: String { base + "/kv2/pki/kv" }

    init() throws {
        let time = time
        corp = try CorporateCA(now: time.now)
        inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
        hostState = HostState(
            AgentPaths(root: base + "/kv2"), HostRecord(name: "kv2", address: "10.0.0.2", port: 2378), RecordingBackend(),
            time: { time.now })
    }

    private func put(_ kind: CertificateKind, days: Int64 = 90, change: (inout CertificateTemplate) -> Void = { _ in }) throws {
        try corp.put(kind, inventory.hosts[1], inventory, in: directory, days: days, change: change)
    }

    private func refusal(_ body: () throws -> some Any) -> String {
        do {
            _ = try body()
            return ""
        } catch { return (error as? GRPCStatus)?.message ?? "\(error)" }
    }

    private func load(_ kind: CertificateKind) throws -> ExternalCertificate {
        try ExternalCertificate(kind, inventory.hosts[1], inventory, root: base + "/kv2", now: time.now)
    }

    /// Installs certificates as `apply` does. The cluster's own CA issues the peer certificates.
    private func certify(_ epoch: UInt64 = 1) throws {
        let operation = AgentPB.Operation(id: "a", kind: "apply", epoch: epoch, inventory: Self.text)
        _ = try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation))
        let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: epoch)
        var ledger = Ledger.pending(inventory, token: "main-1")
        ledger.state = .active
        _ = try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header, ledger: ledger.json.text()))
        let asked = try hostState.requestCertificates(
            AgentPB.RequestCertificatesRequest(header: header, names: ["server", "peer", "client"]))
        #expect(asked.requests.map(\.name) == ["peer"])
        let peers = try CertificateAuthority.create(name: "main peer CA", now: time.now, validitySeconds: 900 * CorporateCA.day)
        let profile = CertificateKind.peer.profile(inventory.hosts[1], inventory, now: time.now)
        let leaf = try peers.issue(profile, for: try CertificateSigningRequest(pem: asked.requests[0].pem))
        _ = try hostState.installCertificates(
            AgentPB.InstallCertificatesRequest(
                header: header, certificates: [.init(name: "peer", pem: leaf.pem)],
                caBundles: [
                    .init(name: "client-ca", pem: peers.certificate.pem), .init(name: "peer-ca", pem: peers.certificate.pem),
                ]))
        _ = try hostState.render(AgentPB.RenderRequest(header: header, inventory: Self.text, host: "kv2"))
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header, state: "done"))
    }

    private func same(_ name: String) throws -> Bool {
        try FileSystem.read("\(directory)/\(name)") == FileSystem.read("\(hostState.directories.tls("main"))/\(name)")
    }

    @Test func `two installs of the same certificates within one second do not collide`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        let (link, serial) = (hostState.directories.tls("main"), "00112233445566")
        let generations = hostState.cluster("main").generations
        var used = [hostState.linkTarget(link)]
        for number in 1...3 {
            let next = "\(hostState.directories.configuration("main"))/next-\(number)"
            try FileSystem.makeDirectories(next, mode: 0o750)
            try FileSystem.write([UInt8(number)], to: next + "/which", mode: 0o600)
            try generations.activate(generations.newGenerationName(serial), from: next)
            #expect(try FileSystem.read(link + "/which") == [UInt8(number)])
            used.append(hostState.linkTarget(link))
            // The state after a failed verification: the newest certificate is installed, but not in use.
            try hostState.pointLink(link, to: used[0])
        }
        #expect(Set(used).count == 4 && used.dropFirst().allSatisfy { $0.hasSuffix("-00112233") }, "\(used)")

        let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 2)
        _ = try hostState.acquireLock(
            AgentPB.AcquireLockRequest(
                cluster: "main", operation: AgentPB.Operation(id: "a", kind: "apply", epoch: 2, inventory: Self.text)))
        for token in ["main-2", "main-3"] {
            _ = try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header))
            _ = try hostState.writeLedger(
                AgentPB.WriteLedgerRequest(header: header, ledger: Ledger.pending(inventory, token: token).json.text()))
        }
        #expect(try hostState.observe("main").discardedTokens.sorted() == ["main-1", "main-2"], "none was written over")
    }

    @Test func `external certificates are installed with their bundle, and so are later replacements`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        for name in ["server.crt", "server.key", "client.crt", "client.key", "client-ca.crt"] { #expect(try same(name), "\(name)") }
        #expect(try FileSystem.readWithMode(hostState.directories.tls("main") + "/server.key").mode & 0o777 == 0o600)
        let seen = try hostState.observe("main")
        #expect(seen.certificates.filter(\.isExternal).map(\.name) == ["server", "client"])
        #expect(seen.certificates.allSatisfy { $0.problem.isEmpty } && hostState.cluster("main").certificates.dueRenewal() == nil)

        time.now += 70 * CorporateCA.day
        #expect(hostState.cluster("main").certificates.dueRenewal() == nil, "it is not ours to renew")
        try put(.server, days: 200)
        let renewal = try #require(hostState.cluster("main").certificates.dueRenewal())
        #expect(renewal.kinds == [.server] && renewal.issuerHosts.isEmpty)
        #expect(try hostState.cluster("main").certificates.beginRenewal(renewal).isEmpty)
        let proof = try hostState.cluster("main").certificates.activateCertificates(renewal, [])
        #expect(try same("server.crt") && same("server.key") && same("client.crt"))
        try hostState.cluster("main").certificates.endRenewal(proof, "test", failure: nil)
        #expect(hostState.cluster("main").certificates.dueRenewal() == nil)
    }

    @Test func `an expiry warning says what to do and where`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind, days: 20) }
        try certify()
        time.now += 14 * CorporateCA.day
        let due = try #require(hostState.cluster("main").certificates.expiryStatus())
        #expect(due.level >= .warn && due.text.contains("install it as /pki/kv/server.crt and .key on kv2"), "\(due.text)")
        time.now += 5 * CorporateCA.day
        #expect(hostState.cluster("main").certificates.expiryStatus()?.level == .fail)
    }

    @Test func `an invalid external certificate is reported with its file and remedy, and nothing is installed`() throws {
        for kind in [CertificateKind.server, .client] { try put(kind) }
        try certify()
        let used = try FileSystem.read(hostState.directories.tls("main") + "/server.crt")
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
            #expect(hostState.cluster("main").certificates.dueRenewal() == nil, "\(name): half of it is not taken, either")
            #expect(hostState.cluster("main").certificates.expiryStatus()?.text.contains("were rejected") == true, "\(name)")
            #expect(try hostState.observe("main").renewal.hasPrefix("failed: "), "\(name)")
            #expect(refusal { try certify(9) }.contains(expected), "\(name): nor by an operator")
            _ = try? hostState.releaseLock(
                AgentPB.ReleaseLockRequest(header: AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 9), state: "failed"))
            try? FileSystem.write([], to: hostState.directories.operation("main"), mode: 0o600)
            #expect(try FileSystem.read(hostState.directories.tls("main") + "/server.crt") == used, "\(name)")
        }
    }

    @Test func `the operator uses an external certificate, and no CA is created`() throws {
        let local = base + "/pki"
        let text = Self.text.replacing("/pki/kv", with: local)
        let inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
        let state = StateDirectory(base + "/state", cluster: "main")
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
        var ours = LocalCertificates(state, inventory, now: time.now)
        #expect(throws: PKIError.self) { try ours.ensure() }
    }

    @Test func `the inventory must name the directory and no intermediate CA hosts`() {
        func complaint(_ settings: String) -> String { diagnosticLines(threeHosts("tls: {peerCA: \(settings)}")).joined() }
        #expect(complaint("{mode: external}").contains("mode external needs directory"))
        #expect(complaint("{directory: /pki}").contains("applies only to mode external"))
        #expect(complaint("{mode: external, directory: /pki, key: {issuers: [kv1]}}").contains("cannot create intermediate CAs"))
        #expect(complaint("{mode: external, directory: /pki, certificate: /a.crt}").contains("applies only to mode files"))
        #expect(complaint("{mode: external, directory: /pki}").isEmpty)
    }
}

@Suite(.serialized) struct FleetExternalCertificateTests {
    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `a cluster runs on external certificates and picks up new ones`() throws {
        let fleet = try FleetTests.Fleet()
        let pki = fleet.directory + "/pki"
        let modes = "  tls: {clientCA: {mode: external, directory: \(pki)}, peerCA: {mode: external, directory: \(pki)}}\n"
        try FileSystem.write(Array(fleet.inventory(modes).utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        let inventory = try InventoryFile.read(fleet.directory + "/cluster.yaml").inventory
        let corp = try CorporateCA(now: Int64(Clock.wall() / 1_000_000_000))
        // Each agent of this test has its own root directory.
        func put(_ kind: CertificateKind, _ host: Inventory.Host) throws {
            try corp.put(kind, host, inventory, in: "\(fleet.directory)/\(host.name)\(pki)")
        }
        try corp.put(.client, inventory.hosts[0], inventory, in: pki)
        for host in inventory.voters.dropLast() { for kind in CertificateKind.allCases { try put(kind, host) } }
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        let missing = fleet.covey("apply")
        #expect(missing.status == 4 && missing.output.contains("n3\(pki)/client-ca.crt"), "\(missing.output)")
        for kind in CertificateKind.allCases { try put(kind, inventory.voters[2]) }
        let operation = try #require(missing.output.split(separator: " ").first { $0.hasPrefix("apply-") })
        let made = fleet.covey("op", "resume", String(operation))
        try #require(made.status == 0, "\(made.output)")
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")

        let before = try Certificate.load("\(fleet.directory)/n2/etc/covey/main/tls/peer.crt")[0].serial
        for kind in [CertificateKind.peer, .server] { try put(kind, inventory.voters[1]) }
        #expect(eventually { fleet.log("n2").contains("certificates renewed: now serving serial") }, "\(fleet.log("n2"))")
        #expect(try Certificate.load("\(fleet.directory)/n2/etc/covey/main/tls/peer.crt")[0].serial != before)
        let verified = fleet.covey("certs", "verify")
        #expect(verified.status == 0 && verified.output.contains("21 of 21 handshakes succeed"), "\(verified.output)")
        let list = fleet.covey("certs", "ls").output
        #expect(list.contains("external, in \(pki)") && list.contains("Corp CA"), "\(list)")
        #expect(fleet.covey("status").status == 0)
        let kubernetes = fleet.covey("kubeadm", "--output-dir", fleet.directory + "/k8s")
        #expect(kubernetes.status != 0 && kubernetes.output.contains("mode external"), "\(kubernetes.output)")
    }
}
