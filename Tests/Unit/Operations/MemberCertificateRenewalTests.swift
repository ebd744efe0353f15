// Certificate renewal on two hosts without a network: one has an intermediate CA, and the other sends it requests. The test sets the time.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import AgentAPI
@testable import Certificates
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct MemberCertificateRenewalTests {
    private static let day: Int64 = 86_400
    private static let text = """
        metadata: {name: main}
        spec:
          hosts:
            kv1: 10.0.0.1
            kv2: 10.0.0.2
            kv3: 10.0.0.3
            kv4: {address: 10.0.0.4, role: spare}
          tls:
            peerCA: {key: {issuers: [kv1]}}
            clientCA: {key: {issuers: [kv1]}}

        """

    private final class Idle: ServiceBackend {
        let name = "processes"
        func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState { AgentPB.UnitState(active: "active") }
        func needsReload(_ cluster: String) throws(SupervisorError) -> Bool { false }
        func reload() throws(SupervisorError) {}
        func start(_ cluster: String) throws(SupervisorError) {}
        func stop(_ cluster: String) throws(SupervisorError) {}
        func restart(_ cluster: String) throws(SupervisorError) {}
        func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {}
        func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError) {}
        func tick() {}
    }

    private final class Time { var now: Int64 = 0 }

    private let base = temporaryDirectory("renewal")
    private let time = Time()
    private let start: Int64
    private let caSet: ClusterCAs
    private let kv1: HostState
    private let kv2: HostState

    init() throws {
        let inventory = try InventoryFile.parse(Array(Self.text.utf8), "test").inventory
        caSet = try ClusterCAs.creatingIfMissing(StateDirectory(base, cluster: "main"), inventory)
        start = caSet.now
        time.now = start
        let time = time
        let base = base
        func hostState(_ index: Int) -> HostState {
            HostState(
                AgentPaths(root: "\(base)/kv\(index)"), HostRecord(name: "kv\(index)", address: "10.0.0.\(index)", port: 2378),
                Idle(), time: { time.now })
        }
        (kv1, kv2) = (hostState(1), hostState(2))
        var ledger = Ledger.pending(inventory, token: "main-1")
        ledger.state = .active
        for hostState in [kv1, kv2] {
            try operation(hostState, 1) { header in
                _ = try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header, ledger: ledger.json.text()))
                _ = try hostState.render(AgentPB.RenderRequest(header: header, inventory: Self.text, host: hostState.host.name))
                try certify(hostState, header)
            }
        }
        try operation(kv1, 2) { header in for role in IntermediateCAKind.allCases { try hand(role, header) } }
    }

    private func operation(_ hostState: HostState, _ epoch: UInt64, _ body: (AgentPB.StepHeader) throws -> Void) throws {
        let operation = AgentPB.Operation(id: "a", kind: "apply", epoch: epoch)
        _ = try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation))
        let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: epoch)
        try body(header)
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header, state: "done"))
    }

    private func certify(_ hostState: HostState, _ header: AgentPB.StepHeader) throws {
        let host = try #require(caSet.inventory.hosts.first { $0.name == hostState.host.name })
        let asked = try hostState.requestCertificates(
            AgentPB.RequestCertificatesRequest(header: header, names: ["server", "peer", "client"]))
        let files = try asked.requests.map {
            AgentPB.CertificateFile(name: $0.name, pem: try caSet.issue($0.name, host, $0.pem).pem)
        }
        _ = try hostState.installCertificates(
            AgentPB.InstallCertificatesRequest(
                header: header, certificates: files,
                caBundles: CARole.allCases.map {
                    AgentPB.CertificateFile(name: "\($0.rawValue)-ca", pem: caSet.root($0).certificate.pem)
                }))
    }

    private func hand(_ role: IntermediateCAKind, _ header: AgentPB.StepHeader) throws {
        let request = try kv1.generateCAKey(AgentPB.GenerateCAKeyRequest(header: header, role: role.rawValue))
        let issuing = try caSet.issueIntermediateCA(role, caSet.inventory.hosts[0], request.pem)
        _ = try kv1.installCA(
            AgentPB.InstallCARequest(header: header, role: role.rawValue, pem: issuing.pem))
    }

    private func issue(
        _ requests: [AgentPB.SigningRequestFile], for host: String = "kv2", by caller: String = "agent:kv2"
    ) throws -> [AgentPB.CertificateFile] {
        try kv1.cluster("main").intermediateIssuer.issueCertificates(
            AgentPB.IssueCertificatesRequest(cluster: "main", host: host, requests: requests), caller: caller
        ).certificates
    }

    private func refusal(_ body: () throws -> some Any) -> GRPCStatus? {
        do {
            _ = try body()
            return nil
        } catch { return error as? GRPCStatus }
    }

    private func request(_ kind: String, commonName: String) throws -> AgentPB.SigningRequestFile {
        let csr = try CertificateSigningRequest.create(key: try PrivateKey.generate(), commonName: commonName)
        return AgentPB.SigningRequestFile(name: kind, pem: csr.pem)
    }

    private func server() throws -> Certificate { try Certificate.load(kv2.directories.tls("main") + "/server.crt")[0] }

    @Test func `an intermediate CA key cannot create store users or operators`() throws {
        for role in IntermediateCAKind.allCases {
            let path = "\(kv1.directories.intermediatesDirectory("main"))/\(role.rawValue)"
            let held = try CertificateAuthority(
                certificate: Certificate.load(path + ".crt")[0], key: PrivateKey.load(path + ".key", mustBePrivate: true))
            let root = try #require(caSet.localCA(role)).certificate
            func problem(_ organizations: [String], _ units: [String]) throws -> (String?, Certificate) {
                var profile = CertificateTemplate(
                    commonName: "root", organizations: organizations, usages: [.client], now: start, validitySeconds: 100)
                profile.units = units
                let leaf = try held.issue(profile, for: try PrivateKey.generate())
                return (
                    CertificateChainVerifier.verificationError([leaf, held.certificate], trusted: [root], usages: [.client], at: start),
                    leaf
                )
            }
            #expect(try problem(["main"], []).0?.contains("permitted subtree") == true)
            #expect(try problem([], []).0?.contains("permitted subtree") == true)
            #expect(try problem(["other"], [Certificate.hostUnit]).0?.contains("permitted subtree") == true)
            let (reason, leaf) = try problem(["main"], [Certificate.hostUnit])
            #expect(reason == nil && leaf.units == [Certificate.hostUnit], "it is a host's, which servers take for no user")
        }
        let held = kv1.cluster("main").intermediateIssuer.intermediates()
        #expect(held.count == 3 && held.filter { !$0.problem.isEmpty }.isEmpty)
    }

    @Test func `certificates are renewed with new keys at two thirds of their lifetime, and the old ones are kept for a day`() throws {
        #expect(kv2.cluster("main").certificates.dueRenewal() == nil)
        let before = try server()
        let oldKey = try PrivateKey.load(kv2.directories.tls("main") + "/server.key")
        time.now = start + 22 * Self.day
        let renewal = try #require(kv2.cluster("main").certificates.dueRenewal())
        #expect(renewal.kinds == [.server, .peer, .client] && renewal.issuerHosts.map(\.name) == ["kv1"])
        let old = kv2.linkTarget(kv2.directories.tls("main"))
        let proof = try kv2.cluster("main").certificates.activateCertificates(
            renewal, try issue(try kv2.cluster("main").certificates.beginRenewal(renewal)))
        #expect(kv2.cluster("main").certificates.pendingRenewal() == proof && proof.old == old)
        let after = try server()
        #expect(after.notAfter == time.now + 30 * Self.day && Hexadecimal.encode(after.serial) == proof.serials["server"])
        #expect(after.isValid(forHost: "10.0.0.2") && !after.isValid(forHost: "10.0.0.1"))
        let newKey = kv2.directories.tls("main") + "/server.key"
        #expect(try !PrivateKey.load(newKey).matches(oldKey) && FileSystem.readWithMode(newKey).mode & 0o777 == 0o600)
        try kv2.cluster("main").certificates.endRenewal(proof, "test", failure: nil)
        #expect(kv2.cluster("main").certificates.pendingRenewal() == nil && kv2.cluster("main").certificates.dueRenewal() == nil)
        let directory = kv2.directories.configuration("main")
        #expect(try Certificate.load("\(directory)/\(old)/server.crt")[0].serial == before.serial)
        time.now += Self.day + 1
        kv2.cluster("main").generations.removeOld()
        #expect(try !FileSystem.exists("\(directory)/\(old)") && FileSystem.exists("\(directory)/\(proof.new)"))
    }

    @Test func `certificates that the ports do not serve are rolled back, also after an agent crash`() throws {
        time.now = start + 22 * Self.day
        let before = try server().serial
        let renewal = try #require(kv2.cluster("main").certificates.dueRenewal())
        _ = try kv2.cluster("main").certificates.activateCertificates(
            renewal, try issue(try kv2.cluster("main").certificates.beginRenewal(renewal)))
        let again = HostState(kv2.directories, kv2.host, Idle(), time: { [time] in time.now })
        let proof = try #require(again.cluster("main").certificates.pendingRenewal(), "it is on disk")
        let failure = refusal { try again.cluster("main").certificates.endRenewal(proof, "", failure: "port 2379 shows another") }
        #expect(failure?.message.contains("the previous certificates were restored") == true)
        again.cluster("main").certificates.renewalFailed(failure?.message ?? "", retrySeconds: 300, isWaiting: false)
        #expect(try server().serial == before && again.cluster("main").certificates.pendingRenewal() == nil)
        #expect(again.cluster("main").certificates.dueRenewal() == nil, "not at once again")
        #expect(again.cluster("main").certificates.expiryStatus()?.level == .warn, "operators are warned")
        time.now += 301
        #expect(again.cluster("main").certificates.dueRenewal() != nil)
    }

    @Test func `an open operation or a pause postpones renewal until the last tenth of the lifetime`() throws {
        time.now = start + 22 * Self.day
        _ = try kv2.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "b", kind: "apply", epoch: 9)))
        #expect(kv2.cluster("main").certificates.dueRenewal() == nil)
        time.now = start + 28 * Self.day
        #expect(kv2.cluster("main").certificates.dueRenewal() != nil)
    }

    @Test func `an agent gets certificates only for its own host, as the inventory specifies`() throws {
        let good = try request("server", commonName: "kv2")
        #expect(refusal { try issue([good], by: "agent:kv3") }?.code == .permissionDenied)
        #expect(refusal { try issue([good], by: "operator") }?.code == .permissionDenied)
        #expect(refusal { try issue([good], for: "kv1") }?.code == .permissionDenied)
        #expect(refusal { try issue([good], for: "kv4", by: "agent:kv4") }?.code == .permissionDenied, "no member")
        #expect(refusal { try issue([good], for: "kv9", by: "agent:kv9") }?.code == .permissionDenied, "in no inventory")
        let other = try request("server", commonName: "kv3")
        #expect(refusal { try issue([other]) }?.code == .failedPrecondition, "a request for another name")
        #expect(refusal { try issue([AgentPB.SigningRequestFile(name: "root", pem: good.pem)]) }?.code == .invalidArgument)
        #expect(refusal { try issue([AgentPB.SigningRequestFile(name: "peer", pem: [1, 2])]) }?.code == .failedPrecondition)
        time.now += RenewalThrottle.reservationSeconds
        let chain = try Certificate.chain(pem: try issue([good])[0].pem)
        #expect(chain.count == 2 && chain[0].commonName == "kv2" && !chain[0].isCA)
        let waiting = refusal { try issue([try request("peer", commonName: "kv3")], for: "kv3", by: "agent:kv3") }
        #expect(
            waiting?.code == AgentStatusCode.renewalInProgress
                && waiting?.message == "hosts renew certificates one at a time, and kv2 is renewing now")
        #expect(
            refusal {
                try kv2.cluster("main").intermediateIssuer.issueCertificates(
                    .init(cluster: "main", host: "kv2", requests: [good]), caller: "agent:kv2")
            }?
            .code == .failedPrecondition, "kv2 is no holder")
    }

    @Test func `an intermediate CA key stays on its host, and is deleted when the operator removes the CA`() throws {
        let key = kv1.directories.intermediatesDirectory("main") + "/client.key"
        #expect(try FileSystem.readWithMode(key).mode & 0o777 == 0o600)
        #expect(try !PrivateKey.load(key).matches(caSet.clients.key), "the operator's key stays with the operator")
        #expect(try kv1.observe("main").intermediates.map(\.name) == ["client", "peer", "agent"])
        try operation(kv1, 5) { header in
            _ = try kv1.installCA(AgentPB.InstallCARequest(header: header, role: "client"))
        }
        #expect(try !FileSystem.exists(key))
        let good = try request("server", commonName: "kv2")
        #expect(refusal { try issue([good]) }?.message.contains("covey ca distribute") == true)
    }

    @Test func `certificates that do not verify against the trusted bundle are rejected without changes`() throws {
        time.now = start + 22 * Self.day
        let before = kv2.linkTarget(kv2.directories.tls("main"))
        let renewal = try #require(kv2.cluster("main").certificates.dueRenewal())
        let outsider = try CertificateAuthority.create(name: "main client CA", now: start, validitySeconds: 99 * Self.day)
        let me = caSet.inventory.hosts[1]
        let forged: [(String, (CertificateKind, CertificateSigningRequest) throws -> Certificate)] = [
            (
                "another CA",
                { kind, request in
                    try outsider.issue(kind.profile(me, caSet.inventory, now: time.now), for: request)
                }
            ),
            (
                "another host's names",
                { kind, request in
                    let root = caSet.root(kind.ca)
                    return try root.issue(kind.profile(caSet.inventory.hosts[2], caSet.inventory, now: time.now), for: request)
                }
            ),
            (
                "for clients only",
                { kind, request in
                    var profile = kind.profile(me, caSet.inventory, now: time.now)
                    profile.usages = [.client]
                    return try caSet.root(kind.ca).issue(profile, for: request)
                }
            ),
            (
                "not valid yet",
                { kind, request in
                    try caSet.root(kind.ca).issue(
                        kind.profile(me, caSet.inventory, now: time.now + 3_600), for: request)
                }
            ),
            (
                "for another key",
                { kind, _ in
                    try caSet.root(kind.ca).issue(
                        kind.profile(me, caSet.inventory, now: time.now), for: try PrivateKey.generate())
                }
            ),
        ]
        for (name, make) in forged {
            let files = try kv2.cluster("main").certificates.beginRenewal(renewal).map { file in
                let kind = try #require(CertificateKind(rawValue: file.name))
                return AgentPB.CertificateFile(name: file.name, pem: try make(kind, try CertificateSigningRequest(pem: file.pem)).pem)
            }
            #expect(
                refusal { try kv2.cluster("main").certificates.activateCertificates(renewal, files) }?.code == .failedPrecondition,
                "\(name)")
            #expect(
                kv2.linkTarget(kv2.directories.tls("main")) == before && kv2.cluster("main").certificates.pendingRenewal() == nil, "\(name)"
            )
        }
    }

    @Test func `a new name in the inventory triggers a renewal`() throws {
        #expect(kv2.cluster("main").certificates.dueRenewal() == nil)
        try operation(kv2, 5) { header in
            let more = Self.text + "    leaf: {extraSANs: {kv2: [kv.test]}}\n"
            _ = try kv2.render(AgentPB.RenderRequest(header: header, inventory: more, host: "kv2"))
        }
        #expect(kv2.cluster("main").certificates.dueRenewal()?.kinds == [.server, .peer, .client])
        #expect(try kv2.observe("main").certificates.first?.problem == "is not valid for kv.test")
    }

    // MARK: The agent's certificate

    private static let year: Int64 = 365 * day

    private func enroll(_ hostState: HostState) throws {
        let host = try #require(caSet.inventory.hosts.first { $0.name == hostState.host.name })
        let join = JoinCommand(directories: hostState.directories)
        let request = try join.prepare(host.name)
        try join.savePendingHost(hostState.host)
        let root = caSet.agents.certificate
        _ = try join.installCertificate(
            certificate: try caSet.issueAgent(host, Array(request.utf8)).pem, ca: root.pem, pin: CAFingerprint.of(root),
            release: "")
    }

    private func issueIdentity(_ name: String = "agent:kv2", for host: String = "kv2", by caller: String = "agent:kv2") throws -> [UInt8] {
        try issue([try request("agent", commonName: name)], for: host, by: caller)[0].pem
    }

    /// As `AgentCertificateRenewal` does it, without the network.
    private func renewIdentity() throws -> String {
        let asked = try kv2.identity.createCSR()
        return try kv2.identity.install(try issue([asked])[0].pem)
    }

    @Test func `an agent certificate is renewed by an intermediate CA at two thirds of its lifetime`() throws {
        try enroll(kv2)
        #expect(kv2.identity.state().problem == nil && kv2.identity.dueRenewal() == nil && kv2.identity.expiryStatus().level == .good)
        let before = try PrivateKey.load(kv2.directories.key)
        time.now = start + Self.year * 7 / 10
        #expect(kv2.identity.dueRenewal()?.issuerHosts.map(\.name) == ["kv1"])
        #expect(kv2.identity.expiryStatus().level == .good, "it is about to renew itself")
        var proven = ""
        kv2.verifyAgentCertificate = { _, _, serial in
            proven = serial
            return nil
        }
        let serial = try renewIdentity()
        let chain = try Certificate.load(kv2.directories.certificate)
        #expect(chain.count == 2 && chain[0].commonName == "agent:kv2" && chain[0].isValid(forHost: "10.0.0.2"))
        #expect(chain[0].notAfter == time.now + Self.year && Hexadecimal.encode(chain[0].serial) == serial && proven == serial)
        #expect(
            try !PrivateKey.load(kv2.directories.key).matches(before) && FileSystem.readWithMode(kv2.directories.key).mode & 0o777 == 0o600)
        #expect(kv2.identity.state().problem == nil && kv2.identity.dueRenewal() == nil)
        #expect(try PrivateKey.load(kv2.directories.previousKey).matches(before), "kept for a day")
        #expect(try kv2.observe("main").agentCertificate?.serial == serial)
    }

    @Test func `an agent certificate that the port does not serve is rolled back and retried later`() throws {
        try enroll(kv2)
        let before = try Certificate.load(kv2.directories.certificate)[0].serial
        time.now = start + Self.year * 7 / 10
        kv2.verifyAgentCertificate = { _, _, _ in "port 2378 shows another" }
        let failure = refusal { try renewIdentity() }
        #expect(failure?.message.hasSuffix("the previous agent certificate was restored") == true)
        let identity = kv2.identity.state()
        #expect(identity.problem == nil && identity.certificate?.serial == before, "certificate and key")
        kv2.identity.recordFailure("main", failure?.message ?? "", retrySeconds: 300, isWaiting: false)
        #expect(kv2.identity.dueRenewal() == nil && kv2.identity.expiryStatus().level == .warn)
        #expect(try kv2.observe("main").agentRenewal.hasPrefix("failed: port 2378"))
        time.now += 301
        #expect(kv2.identity.dueRenewal() != nil)
        let outsider = try CertificateAuthority.create(name: "main agent CA", now: start, validitySeconds: Self.year * 2)
        let asked = try CertificateSigningRequest(pem: try kv2.identity.createCSR().pem)
        let forged = try outsider.issue(AgentIdentity.profile(caSet.inventory.hosts[1], "main", now: time.now), for: asked)
        #expect(refusal { try kv2.identity.install(forged.pem) } != nil)
        #expect(try Certificate.load(kv2.directories.certificate)[0].serial == before)
    }

    @Test func `an intermediate CA issues an agent certificate only to that agent itself`() throws {
        #expect(try Certificate.chain(pem: issueIdentity())[0].issuer.contains("CN=main agent CA of kv1"))
        time.now += RenewalThrottle.reservationSeconds
        #expect(try Certificate.chain(pem: issueIdentity("agent:kv4", for: "kv4", by: "agent:kv4"))[0].commonName == "agent:kv4", "a spare")
        #expect(refusal { try issueIdentity("operator") } != nil)
        #expect(refusal { try issueIdentity("agent:kv1") } != nil)
        #expect(refusal { try issueIdentity("agent:kv9", for: "kv9", by: "agent:kv9") }?.code == .permissionDenied)
        #expect(refusal { try issueIdentity(by: "agent:kv3") }?.code == .permissionDenied)
    }

    @Test func `a crash between replacing key and certificate is repaired before the agent serves`() throws {
        try enroll(kv2)
        kv2.verifyAgentCertificate = { _, _, _ in nil }
        let old = try FileSystem.read(kv2.directories.certificate)
        let serial = try renewIdentity()
        let directories = kv2.directories
        // The key was renamed, the certificate not yet.
        try FileSystem.write(try FileSystem.read(directories.certificate), to: directories.nextCertificate, mode: 0o644)
        try FileSystem.write(old, to: directories.certificate, mode: 0o644)
        #expect(kv2.identity.state().problem != nil)
        directories.recoverInterruptedRenewal()
        #expect(kv2.identity.state().problem == nil && kv2.identity.state().certificate.map { Hexadecimal.encode($0.serial) } == serial)
        // During enrollment the order is reversed.
        let own = try FileSystem.read(directories.key)
        try FileSystem.write(own, to: directories.pendingKey, mode: 0o600)
        try FileSystem.write(try PrivateKey.generate().pem, to: directories.key, mode: 0o600)
        directories.recoverInterruptedRenewal()
        #expect(try kv2.identity.state().problem == nil && !FileSystem.exists(directories.pendingKey))
    }

    @Test func `an expired agent certificate is not renewed, and the remedy is reported`() throws {
        try enroll(kv2)
        time.now = start + Self.year + 1
        #expect(kv2.identity.dueRenewal() == nil)
        let warning = kv2.identity.expiryStatus()
        #expect(warning.level == .fail && warning.text.contains("has expired") && warning.text.contains("covey enroll --token kv2"))
        let lines = AgentCertificateWarnings.lines(caSet.inventory, ["kv2": try kv2.observe("main")], now: time.now)
        #expect(lines.first?.contains("covey enroll kv2") == true)
    }
}
