// The certificates of a cluster with real agents renew automatically, and expired or wrong ones are repaired.

import Crypto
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

@Suite(.serialized) struct FleetCertificatesTests {
    private static let day: Int64 = 86_400

    /// Reissues a certificate for its existing key, backdated by `days`.
    private func age(_ fleet: FleetTests.Fleet, _ host: String, _ name: String, days: Int64) throws {
        let directory = "\(fleet.directory)/\(host)/etc/covey/main/tls"
        let role = name == "peer" ? "peer" : "client"
        let ca = try CertificateAuthority(
            certificate: try #require(try Certificate.load("\(fleet.directory)/state/main/pki/\(role)-ca.crt").first),
            key: try PrivateKey.load("\(fleet.directory)/state/main/pki/\(role)-ca.key"))
        let old = try #require(try Certificate.load("\(directory)/\(name).crt").first)
        let begin = old.notBefore - days * Self.day
        var profile = CertificateTemplate(
            commonName: old.commonName, organizations: old.organizations,
            hosts: old.dnsNames + old.ipAddresses.map(IPAddressText.format), usages: name == "client" ? [.client] : [.server, .client],
            now: begin, validitySeconds: 30 * Self.day)
        profile.notAfter = old.notAfter - days * Self.day
        let key = try PrivateKey.load("\(directory)/\(name).key")
        try FileSystem.write(try ca.issue(profile, for: key).pem, to: "\(directory)/\(name).crt", mode: 0o644)
    }

    private func serial(_ fleet: FleetTests.Fleet, _ host: String, _ name: String) throws -> String {
        let leaf = try Certificate.load("\(fleet.directory)/\(host)/etc/covey/main/tls/\(name).crt").first
        return Hexadecimal.encode(try #require(leaf).serial)
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `certificates renew automatically, are served, and are repaired after expiry`() throws {
        let fleet = try FleetTests.Fleet(
            "  tls: {peerCA: {key: {issuers: [n1]}}, clientCA: {key: {issuers: [n2, n1]}}}\n")
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)")
        #expect(made.output.contains("n1  installed the intermediate peer CA"), "\(made.output)")

        try age(fleet, "n3", "server", days: 25)
        let aged = try serial(fleet, "n3", "server")
        #expect(eventually { fleet.log("n3").contains("certificates renewed: now serving serial") }, "\(fleet.log("n3"))")
        #expect(try serial(fleet, "n3", "server") != aged)
        let leaf = try Certificate.load("\(fleet.directory)/n3/etc/covey/main/tls/server.crt")
        #expect(leaf.count == 2 && leaf[0].issuer.contains("CN=main client CA of n2"), "\(leaf[0].issuer)")
        // The agent's certificate is renewed too, because this host still holds the renewal reservation.
        try ageIdentity(fleet, "n3", days: 300)
        #expect(eventually { fleet.log("n3").contains("agent certificate renewed: now serving serial") }, "\(fleet.log("n3"))")
        let own = try Certificate.load("\(fleet.directory)/n3/etc/covey/agent/agent.crt")
        #expect(own.count == 2 && own[0].issuer.contains("main agent CA of n2"), "\(own[0].issuer)")
        let list = fleet.covey("certs", "ls").output
        #expect(list.contains("main peer CA of n1") && list.contains("automatically in "), "\(list)")
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")
        #expect(try fleet.etcdctl("endpoint", "status").output.split(separator: "\n").count == 3, "nobody was restarted or lost")
        let verified = fleet.covey("certs", "verify")
        #expect(verified.status == 0 && verified.output.contains("21 of 21 handshakes succeed"), "\(verified.output)")

        // Without intermediate issuers, nothing is renewed automatically, and their keys are removed.
        #expect(try FileSystem.exists("\(fleet.directory)/n2/etc/covey/agent/intermediates/main/client.key"))
        try FileSystem.write(Array(fleet.inventory("").utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        let taken = fleet.covey("apply")
        #expect(taken.status == 0 && taken.output.contains("n2  removed the intermediate client CA"), "\(taken.output)")
        #expect(try !FileSystem.exists("\(fleet.directory)/n2/etc/covey/agent/intermediates/main/client.key"))
        #expect(fleet.covey("certs", "repair").output.contains("Nothing to repair"))
        try ageIdentity(fleet, "n2", days: 300)
        #expect(eventually { fleet.log("n2").contains("run: covey certs renew n2") }, "\(fleet.log("n2"))")
        let renewed = fleet.covey("certs", "renew", "n2")
        #expect(renewed.status == 0 && renewed.output.contains("n2  agent certificate renewed, now serving serial"), "\(renewed.output)")
        for host in ["n1", "n2", "n3"] {
            for name in ["server", "peer", "client"] { try age(fleet, host, name, days: 31) }
        }
        #expect(eventually { fleet.log("n1").contains("expired, run: covey certs repair n1") }, "\(fleet.log("n1"))")
        let expired = fleet.covey("certs", "verify")
        #expect(expired.status == 1 && expired.output.contains("certificate has expired"), "\(expired.output)")
        #expect(fleet.covey("certs", "ls").output.contains("EXPIRED"))
        let repaired = fleet.covey("certs", "repair")
        try #require(repaired.status == 0 && repaired.output.contains("3/3 repair n3"), "\(repaired.output)")
        let good = fleet.covey("certs", "verify")
        #expect(good.status == 0, "\(good.output)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
        let ended = fleet.covey("decommission", "--cluster", "--confirm", "main")
        #expect(ended.status == 0, "\(ended.output)")
    }

    /// Returns the agents' root CA, or an intermediate CA below it.
    private func agentCA(_ fleet: FleetTests.Fleet, ofHolder: Bool) throws -> CertificateAuthority {
        let root = try CertificateAuthority(
            certificate: try #require(try Certificate.load("\(fleet.directory)/state/main/pki/agent-ca.crt").first),
            key: try PrivateKey.load("\(fleet.directory)/state/main/pki/agent-ca.key"))
        guard ofHolder else { return root }
        let key = try PrivateKey.generate()
        var profile = CertificateTemplate(
            commonName: "main agent CA of n2", usages: [], isCA: true, now: root.certificate.notBefore + 300,
            validitySeconds: 30 * Self.day)
        profile.pathLength = 0
        return try CertificateAuthority(certificate: try root.issue(profile, for: key), key: key)
    }

    /// Reissues an agent's certificate for its existing key, backdated by `days`.
    private func ageIdentity(_ fleet: FleetTests.Fleet, _ host: String, days: Int64) throws {
        let directory = "\(fleet.directory)/\(host)/etc/covey/agent"
        let old = try #require(try Certificate.load("\(directory)/agent.crt").first)
        var profile = CertificateTemplate(
            commonName: old.commonName, organizations: old.organizations,
            hosts: old.dnsNames + old.ipAddresses.map(IPAddressText.format), now: old.notBefore + 300 - days * Self.day, validitySeconds: 0)
        profile.notAfter = old.notAfter - days * Self.day
        let leaf = try agentCA(fleet, ofHolder: false).issue(profile, for: try PrivateKey.load("\(directory)/agent.key"))
        try FileSystem.write(leaf.pem, to: "\(directory)/agent.crt", mode: 0o644)
    }

    @Test func `agents accept operators only from the root CA, and an expired agent can be enrolled again`() async throws {
        let fleet = try FleetTests.Fleet()
        let through = "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST"
        try #require(fleet.covey("enroll", "n1", "--remote-shell", through).status == 0)
        fleet.start("n1")
        let inventory = try InventoryFile.read(fleet.directory + "/cluster.yaml").inventory
        let holder = try agentCA(fleet, ofHolder: true)
        func call(_ name: String) async throws(OperationError) {
            let files = "\(fleet.directory)/\(name.hasPrefix("agent") ? "a" : "o")"
            do {
                let key = try PrivateKey.generate()
                let now = holder.certificate.notBefore + 600
                let leaf = try holder.issue(CertificateTemplate(commonName: name, now: now, validitySeconds: Self.day), for: key)
                try FileSystem.write(key.pem, to: files + ".key", mode: 0o600)
                try FileSystem.write(leaf.pem + holder.certificate.pem, to: files + ".crt", mode: 0o644)
            } catch { throw OperationError(text: "\(error)") }
            let agents = try AgentClient(
                inventory,
                .init(
                    trustedCA: "\(fleet.directory)/state/main/pki/agent-ca.crt", certificate: files + ".crt", key: files + ".key"))
            defer { agents.client.close() }
            let _: AgentPB.ObserveResponse = try await agents.call("n1", RPC.Agent.observe, AgentPB.ObserveRequest(cluster: "main"))
        }
        try await call("agent:n2")
        await #expect(throws: OperationError.self) { try await call("operator") }
        do throws(OperationError) { try await call("operator") } catch {
            #expect(error.text.contains("is not an operator: its certificate was issued by an intermediate CA"))
        }

        let mine = try AgentClient(inventory, StateDirectory(fleet.directory + "/state", cluster: "main"))
        let host = inventory.hosts[0]
        let targets = [
            (host.address, 2378, ConnectivityCheck.agent), (host.address, host.peerPort, ConnectivityCheck.port),
            ("255.255.255.255", 9, ConnectivityCheck.port), (host.address, host.peerPort, ConnectivityCheck.agent),
        ].map { AgentPB.ProbeTarget(host: "n1", address: $0.0, port: UInt64($0.1), role: $0.2) }
        let tried: AgentPB.ProbeTLSResponse = try await mine.call(
            "n1", RPC.Agent.probeTLS, AgentPB.ProbeTLSRequest(cluster: "main", targets: targets))
        mine.client.close()
        #expect(tried.handshakes.map(\.failure.isEmpty) == [true, true, false, false], "a closed port can be reached")
        #expect(
            try tried.handshakes[0].serial
                == Hexadecimal.encode(Certificate.load(fleet.directory + "/n1/etc/covey/agent/agent.crt")[0].serial)
        )
        let results = zip(targets, tried.handshakes).map { ConnectivityProber.ProbeResult(from: "n2", target: $0, handshake: $1) }
        let checks = ConnectivityProber.connectivityChecks(results)
        #expect(checks.map(\.check.name) == ["agents.handshake", "ports.reach"] && checks.allSatisfy { $0.check.verdict == .fail })
        #expect(checks[1].check.evidence.hasPrefix("n1 port 9: ") && !checks[1].check.evidence.contains(";"))
        #expect(ConnectivityProber.connectivityChecks(Array(results.prefix(2))).allSatisfy { $0.check.verdict == .pass })

        try ageIdentity(fleet, "n1", days: 366)
        let list = fleet.covey("certs", "ls").output
        #expect(list.contains("EXPIRED") && list.contains("covey enroll --token n1"), "\(list)")
        #expect(list.contains("operator  agent") && list.contains("operator  client"), "\(list)")
        let refused = fleet.covey("apply", "--accept-even")
        #expect(refused.status == 3, "\(refused.output)")
        #expect(eventually { fleet.log("n1").contains("agent certificate has expired; enroll the host again: covey enroll n1") })
        try #require(fleet.covey("enroll", "n1", "--remote-shell", through).status == 0)
        let good = fleet.covey("certs", "ls").output
        #expect(!good.contains("EXPIRED") && good.contains("with covey apply"), "\(good)")
    }
}
