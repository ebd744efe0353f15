// Who may change a living cluster. A fresh checkout may do nothing, a colleague may do what was granted until it is revoked, and a
// removed host may do nothing any more.

import Crypto
import Glibc
import Inventory
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite(.serialized) struct FleetTrustTests {
    typealias Fleet = FleetTests.Fleet
    private static let issuers = "  tls: {peerCA: {key: {issuers: [n1]}}, clientCA: {key: {issuers: [n1]}}}\n"

    @Test func `a fresh checkout cannot take over, an operator is added and revoked, and a removed host is rejected`() throws {
        let fleet = try Fleet(Self.issuers)
        let through = "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST"
        let enrolled = fleet.covey("enroll", "--remote-shell", through)
        try #require(enrolled.status == 0, "\(enrolled.output)")
        for host in fleet.hosts { fleet.start(host) }
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)")

        func covey(on machine: String, _ words: [String]) -> Subprocess {
            let command = "PATH=$0/bin:$PATH; cd $0; exec covey \"$@\" -f cluster.yaml --state-dir \(machine)"
            return Subprocess.run("/bin/sh", ["-c", command + " 2>&1", fleet.directory] + words)
        }
        /// Runs a command on a machine that has only the inventory.
        func colleague(_ words: String...) -> Subprocess { covey(on: "colleague", words) }
        let before = fleet.text("n1/etc/covey/agent/ca.crt")
        let taken = colleague("enroll", "--remote-shell", through)
        #expect(taken.status == 3 && taken.output.contains("this host is already enrolled with"), "\(taken.output)")
        #expect(try fleet.text("n1/etc/covey/agent/ca.crt") == before && !FileSystem.exists(fleet.directory + "/colleague/main/pki"))
        let refused = colleague("certs", "renew", "n1")
        #expect(refused.status != 0 && refused.output.contains("covey operator request"), "\(refused.output)")

        let outsider = colleague("env")
        #expect(outsider.status == 3 && outsider.output.contains("covey operator request"), "\(outsider.output)")

        // A machine that imports the CAs can use read-only commands at once.
        let secret = "AGE-SECRET-KEY-1MKMM2DQ3J38KCHEJD5PZPNK6WSQF3XG2RXCH5KD280QTFY8SF6QQ26XL0X"
        try FileSystem.write(Array(secret.utf8), to: fleet.directory + "/key.txt", mode: 0o600)
        let recipient = try #require(AgeIdentity(secret)).recipient.description
        for (machine, words) in [
            ("state", ["ca", "export", "--to", recipient]), ("successor", ["ca", "import", "main-ca-keys.tar.age", "-i", "key.txt"]),
            ("successor", ["env"]),
        ] {
            let run = covey(on: machine, words)
            #expect(run.status == 0, "\(words): \(run.output)")
        }

        // Renaming a host is refused before the operation lock is taken.
        let right = fleet.text("cluster.yaml")
        let renamed = right.replacing("    n2:", with: "    m2:")
        try FileSystem.write(Array(renamed.utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        let other = fleet.covey("apply")
        #expect(other.status == 3 && other.output.contains("was enrolled as n2"), "\(other.output)")
        try FileSystem.write(Array(right.utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        let again = fleet.covey("apply", "-o", "json")
        #expect(again.status == 0 && again.output.contains("\"kind\": \"nothing\""), "\(again.output)")

        // With an incomplete copy of the state directory, enrollment creates the missing CA, whose certificates no member would accept.
        let copied = Subprocess.run("/bin/sh", ["-c", "cd $0; cp -a state half; rm half/main/pki/peer-ca.*", fleet.directory])
        try #require(copied.status == 0)
        #expect(covey(on: "half", ["enroll", "n4", "--remote-shell", through]).status == 0)
        let foreign = covey(on: "half", ["certs", "renew", "n1"])
        #expect(foreign.status == 3 && foreign.output.contains("do not trust the peer CA"), "\(foreign.output)")

        let granted = Subprocess.run(
            "/bin/sh",
            [
                "-ec",
                """
                PATH=$0/bin:$PATH; cd $0
                covey operator request alice -f cluster.yaml --state-dir colleague > request
                covey operator add request -f cluster.yaml --state-dir state > grant
                covey operator accept grant -f cluster.yaml --state-dir colleague
                """, fleet.directory,
            ])
        try #require(granted.status == 0, "\(granted.output)")
        let renewed = colleague("certs", "renew", "n2")
        #expect(renewed.status == 0, "\(renewed.output)")
        #expect(fleet.covey("audit").output.contains("operator:alice"))
        #expect(colleague("status").output.contains("HEALTHY"))
        #expect(colleague("ca", "distribute").status == 3)

        let inventory = try InventoryFile.parse(Array(fleet.inventory(Self.issuers).utf8), "test").inventory
        func shakes(_ certificate: String, _ port: (Inventory.Host) -> Int, _ ca: String) -> String {
            let host = inventory.hosts[0]
            let probe = HandshakeProbe(
                trustedCA: "\(fleet.directory)/n1/etc/covey/main/tls/\(ca)-ca.crt", certificate: certificate + ".crt",
                key: certificate + ".key")
            do throws(HandshakeProbe.Failure) {
                _ = try probe.handshakeWithRetries(host.address, port(host), name: host.address)
                return "ok"
            } catch { return error.description }
        }
        let alice = fleet.directory + "/colleague/main/client/client"
        #expect(shakes(alice, \.clientPort, "client") == "ok")
        let revoked = fleet.covey("operator", "revoke", "alice")
        #expect(revoked.status == 0, "\(revoked.output)")
        #expect(shakes(alice, \.clientPort, "client").contains("revoked"))
        #expect(colleague("certs", "renew", "n2").status == 3)
        #expect(fleet.covey("operator", "ls").output.contains("revoked"))
        #expect(fleet.covey("operator", "ls", "-o", "json").output.contains("\"operators\""))

        // Keep the credentials of the host that is about to be removed.
        let old = fleet.directory + "/old-peer"
        for end in [".crt", ".key"] {
            try FileSystem.write(Array(fleet.text("n2/etc/covey/main/tls/peer\(end)").utf8), to: old + end, mode: 0o600)
        }
        #expect(shakes(old, \.peerPort, "peer") == "ok")
        let removed = fleet.covey("member", "remove", "n2", "--accept-even")
        #expect(removed.status == 0, "\(removed.output)")
        #expect(shakes(old, \.peerPort, "peer").contains("revoked"))
        let list = fleet.covey("certs", "ls").output
        #expect(list.contains("REVOKED CERTIFICATE OF") && list.contains("\nn2 "), "\(list)")
    }
}
