// A host issues and renews its certificates from its own intermediate CAs. The test sets the time.

import AgentProtocol
import Crypto
import Glibc
import IO
import Linux
import Primitives
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Inventory
@testable import Rules

@Suite struct MemberCertificateRenewalTests {
    private static let day: Int64 = 86_400
    private final class Time { var now: Int64 = 0 }

    private let base = temporaryDirectory("renewal")
    private let time = Time()
    private let cas: ClusterCAs
    private let host: ManagedHost
    private var certificates: MemberCertificates { host.certificates }

    init() throws {
        cas = try ClusterCAs.creatingIfMissing(
            StateDirectory(base, cluster: "main", uid: testUID), InventoryDocument(parsing: threeVoters).withUID(testUID).inventory)
        time.now = cas.now
        host = .make(base + "/kv1") { [time] in time.now }
        try host.begin(membership: .active())
        for role in CARole.allCases { try installIntermediate(role) }
        #expect(try obtain().isChanged)
        try host.render()
        try host.end()
    }

    /// A rotation retires the old CA as soon as no host reports a certificate from it.
    @Test(arguments: ["server.crt", "client-ca.crt"]) func `a certificate that cannot be read is not reported as absent`(name: String)
        throws
    {
        #expect(try host.machine.trust(.client).issuers.isEmpty == false)
        try FileSystem.write(Array("damaged".utf8), to: "\(host.paths.tls)/\(name)", mode: 0o644)
        #expect(failure { try host.machine.trust(.client) }?.message.contains(name) == true)
    }

    private func installIntermediate(_ role: CARole, bundle: [UInt8]? = nil) throws {
        let request = try host.step(GenerateCAKeyStep.self, .init(header: host.header, role: role.rawValue))
        let pem = try cas.issueIntermediateCA(role, cas.inventory.hosts[0], request.pem).pem
        let install = AgentPB.InstallCARequest(
            header: host.header, role: role.rawValue, pem: pem, bundle: bundle ?? cas.bundle(CAKind(role)))
        #expect(
            try host.step(InstallIntermediateCAStep.self, install).isChanged
                && !host.step(InstallIntermediateCAStep.self, install).isChanged)
    }

    private func obtain(isForced: Bool = false) throws -> AgentPB.StepResponse {
        let caller = try #require(Principal(commonName: "operator"))
        let request = try host.authorize(ObtainCertificatesStep.self, .init(header: host.header, isForced: isForced), by: caller)
        let step = ObtainCertificatesStep(request, host)
        if let evidence = try step.alreadyDone() { return step.makeResponse(isChanged: false, evidence: evidence) }
        return step.makeResponse(isChanged: true, evidence: try step.finish([:]))
    }

    private func server() throws -> Certificate { try Certificate.load(host.paths.tls + "/server.crt")[0] }

    @Test func `valid certificates are replaced only when forced, or when their intermediate CA was replaced`() throws {
        try host.begin()
        #expect(try !obtain().isChanged && obtain(isForced: true).isChanged)
        try installIntermediate(.peer)
        #expect(try obtain().isChanged && !obtain().isChanged)
        #expect(try Certificate.load(host.paths.client + "/client.crt")[0].commonName == "root")
    }

    @Test func `certificates are renewed with new keys at two thirds of their lifetime, and the old ones are kept for a day`() throws {
        #expect(certificates.dueKinds() == [])
        let oldKey = try PrivateKey.load(host.paths.tls + "/server.key")
        time.now += 22 * Self.day
        #expect(certificates.dueKinds() == [.server, .peer, .client])
        let pending = try #require(try certificates.renewIfDue())
        #expect(certificates.pendingRenewal() == pending)
        #expect(try server().notAfter == time.now + 30 * Self.day && Hexadecimal.encode(server().serial) == pending.serials["server"])
        #expect(try !PrivateKey.load(host.paths.tls + "/server.key").matches(oldKey))
        try certificates.endRenewal(pending, "test", failure: nil)
        #expect(certificates.pendingRenewal() == nil && certificates.dueKinds() == [])
        #expect(try FileSystem.exists("\(host.paths.configuration)/\(pending.old)"))
        time.now += Self.day + 1
        host.generations.removeOld()
        #expect(try !FileSystem.exists("\(host.paths.configuration)/\(pending.old)") && FileSystem.exists(host.paths.tls))
    }

    @Test func `certificates that the ports do not serve are rolled back, also after an agent crash`() throws {
        time.now += 22 * Self.day
        let before = try server().serial
        _ = try certificates.renewIfDue()
        let again = ManagedHost.make(host.paths.root) { [time] in time.now }.certificates
        let pending = try #require(again.pendingRenewal())
        let error = try #require(failure { try again.endRenewal(pending, "", failure: "port 2379 presents another") })
        #expect(error.message.contains("the previous certificates were restored"))
        again.renewalFailed(error.message)
        #expect(try server().serial == before && again.pendingRenewal() == nil)
        #expect(again.dueKinds() == [])
        time.now += 301
        #expect(again.dueKinds() != [])
    }

    @Test func `the renewal of expired certificates is retried soon`() throws {
        time.now += 40 * Self.day
        certificates.renewalFailed("no other agent responds")
        #expect(certificates.dueKinds() == [])
        time.now += 20
        #expect(certificates.dueKinds() != [])
    }

    @Test func `an open operation postpones renewal until the last tenth of the lifetime`() throws {
        time.now += 22 * Self.day
        try host.begin()
        #expect(certificates.dueKinds() == [])
        time.now += 6 * Self.day
        #expect(certificates.dueKinds() != [])
    }

    @Test func `a certificate that would be due at once is not installed`() throws {
        time.now = try #require(try host.observe().intermediates.map(\.notAfter).min()) - 10
        #expect(failure { try certificates.renewIfDue() }?.message.contains("would be due at once") == true)
    }

    @Test func `an intermediate CA that is revoked, lacks a name or is removed is reported and issues nothing`() throws {
        let more = threeVoters + "  tls: {leaf: {extraSANs: {kv1: [kv.test]}}}\n"
        #expect(try host.observe(against: more).intermediates.map(\.problem) == ["does not cover kv.test", ""])
        let peer = try host.observe().intermediates[1]
        try host.begin()
        try host.commit { $0.revoke([.init(ca: "peer", serial: peer.serial, owner: "kv1", notAfter: peer.notAfter)], now: time.now) }
        #expect(try host.observe().intermediates.map(\.problem) == ["", "was revoked"])
        #expect(try host.observe().certificates.filter { !$0.problem.isEmpty }.map(\.name) == ["peer"])
        #expect(failure { try obtain() }?.message.contains("was revoked; run: covey certs distribute-cas") == true)
        try host.step(InstallIntermediateCAStep.self, .init(header: host.header, role: "client"))
        #expect(try !FileSystem.exists(host.paths.intermediatesDirectory + "/client.key"))
        #expect(failure { try obtain() }?.message.contains("is missing on kv1") == true)
    }

    @Test func `certificates that do not verify against the bundle are rejected without changes`() throws {
        let before = try server().serial
        try host.begin()
        try installIntermediate(
            .client, bundle: CertificateAuthority.create(name: "other", now: time.now, validitySeconds: 999).certificate.pem)
        #expect(failure { try obtain() }?.message.contains("the new certificate server") == true)
        #expect(try server().serial == before)
    }

    @Test(
        arguments: [
            ([900, 901], true), ([-900, -901], true), ([0, 900], false), ([900, nil], true), ([0, nil], false), ([nil, nil], true),
        ] as [([Int64?], Bool)])
    func `renewal stops unless the hosts that respond confirm this clock`(_ offsets: [Int64?], _ isStopped: Bool) {
        #expect((RenewalRules.clockProblem(offsets) != nil) == isStopped)
    }

    // MARK: The agent's certificate

    private func enroll() throws {
        let (join, ca) = (JoinCommand(directories: host.paths.agent), cas.agents.certificate)
        let pem = try cas.issueAgent(cas.inventory.hosts[0], Array(join.prepare("kv1").utf8)).pem
        try join.savePendingHost(host.machine.host)
        _ = try join.installCertificate(certificate: pem, ca: ca.pem, pin: CAFingerprint.of(ca), trust: .init(), release: "")
    }

    private func servePort(from path: String, isReloading: Bool) throws {
        let first = try PKIFileSystem.local.certificates(path)[0]
        let network = try #require(host.machine.environment.network as? TestNetwork)
        network.presented = { () throws(PKIError) in isReloading ? try PKIFileSystem.local.certificates(path)[0] : first }
    }

    private func replaceIdentity() throws -> String {
        try host.identity.install(cas.issueAgent(cas.inventory.hosts[0], host.identity.createCSR().pem).pem)
    }

    @Test func `an agent certificate that the port does not serve is rolled back`() throws {
        try enroll()
        let before = host.identity.state()
        try servePort(from: host.paths.agent.certificate, isReloading: false)
        #expect(failure { try replaceIdentity() }?.message.hasSuffix("the previous agent certificate was restored") == true)
        #expect(host.identity.state() == before && before.problem.isEmpty)
        time.now = before.notAfter + 1
        #expect(host.identity.state().problem == "has expired")
    }

    @Test func `a crash between replacing key and certificate is repaired before the agent serves`() throws {
        try enroll()
        try servePort(from: host.paths.agent.certificate, isReloading: true)
        let directories = host.paths.agent
        let old = try FileSystem.read(directories.certificate)
        let serial = try replaceIdentity()
        try FileSystem.rename(directories.certificate, to: directories.nextCertificate)
        try FileSystem.write(old, to: directories.certificate, mode: 0o644)
        #expect(!host.identity.state().problem.isEmpty)
        directories.recoverInterruptedRenewal(on: LinuxDisk())
        #expect(host.identity.state().problem.isEmpty && host.identity.state().serial == serial)
        // During enrollment the order is reversed.
        try FileSystem.rename(directories.key, to: directories.pendingKey)
        try FileSystem.write(try PrivateKey.generate().pem, to: directories.key, mode: 0o600)
        directories.recoverInterruptedRenewal(on: LinuxDisk())
        #expect(host.identity.state().problem.isEmpty)
    }
}
