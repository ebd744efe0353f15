// Hosts with the same inventory file form a cluster and follow changes of the file, without an operator. Real agents run as
// processes.

import Crypto
import Glibc
import Linux
import TestSupport
import Testing

@Suite(.serialized) struct ReconcilerTests {
    private static let names = ["n1", "n2", "n3"]

    /// Three enrolled hosts, one of which is the intermediate issuer.
    private final class Hosts {
        let fleet: FleetTests.Fleet

        init() throws {
            fleet = try FleetTests.Fleet()
            try write(1)
            let enrolled = fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST")
            try #require(enrolled.status == 0, "\(enrolled.output)")
        }

        func text(_ generation: Int, quota: String = "64MiB") -> String {
            let lines = fleet.inventory("").split(separator: "\n").filter { !$0.contains(" n4:") }
            return lines.joined(separator: "\n").replacing("{name: main}", with: "{name: main, generation: \(generation)}")
                .replacing("64MiB", with: quota) + "\n  tls: {peerCA: {key: {issuers: [n2]}}, clientCA: {key: {issuers: [n2]}}}\n"
        }

        /// Writes the operator's own copy of the inventory, for read-only commands.
        func write(_ generation: Int) throws {
            try FileSystem.write(Array(text(generation).utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        }

        func place(_ text: String, on host: String) throws {
            try FileSystem.write(Array(text.utf8), to: "\(fleet.directory)/\(host)/etc/covey/inventory.yaml", mode: 0o644)
        }

        func start(_ host: String, crashAt point: String = "") { fleet.start(host, crashAt: point, more: ["--soak", "0s"]) }

        func hasLogged(_ host: String, _ text: String) -> Bool { eventually { fleet.log(host).contains(text) } }

        func settled(_ generation: Int) -> Bool {
            names.allSatisfy { hasLogged($0, "inventory.yaml: in effect, generation \(generation)") }
        }

        func process(_ host: String) -> String {
            let page = Subprocess.run("/bin/sh", ["-c", "pgrep -f '[-]-config-file=\(fleet.directory)/\(host)/' || true"]).output
            return page.split(separator: "\n").map(String.init).joined(separator: " ")
        }
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `the same inventory on three hosts creates a cluster, and a new one updates it member by member`() throws {
        let hosts = try Hosts()
        let fleet = hosts.fleet
        // The coordinator is killed during the bootstrap.
        for host in Self.names { hosts.start(host, crashAt: host == "n1" ? "render/intent" : "") }
        for host in Self.names.dropLast() { try hosts.place(hosts.text(1), on: host) }
        #expect(hosts.hasLogged("n1", "waiting: n3 has no inventory file"), "\(fleet.log("n1"))")
        try hosts.place(hosts.text(1), on: "n3")
        #expect(
            hosts.hasLogged("n1", "waiting for an operator: no host can issue certificates for clients: n2 should have an intermediate CA"),
            "\(fleet.log("n1"))")
        #expect(fleet.covey("ca", "distribute").status == 0)
        #expect(
            hosts.hasLogged("n2", "ledger: done, pending") && hosts.hasLogged("n2", "waiting: the agent on n1 is unreachable"),
            "\(fleet.log("n2"))")
        let early = fleet.covey("status")
        #expect(early.output.contains("waiting: the agent on n1 is unreachable"), "\(early.output)")
        fleet.kill("n1")
        hosts.start("n1")
        try #require(hosts.settled(1), "\(fleet.log("n1"))\n\(fleet.log("n2"))")
        #expect(fleet.log("n1").contains("this host is resuming converge-"))
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")
        let status = fleet.covey("status")
        #expect(status.status == 0 && status.output.hasPrefix("main  HEALTHY  voters 3"), "\(status.output)")
        #expect(fleet.covey("apply").output.contains("Nothing to do"), "the operator's way finds the same")

        // Only two of three hosts have the next file: nothing changes, and the agents log why.
        let before = Dictionary(uniqueKeysWithValues: Self.names.map { ($0, hosts.process($0)) })
        #expect(before.values.allSatisfy { !$0.isEmpty }, "\(before)")
        for host in ["n1", "n3"] { try hosts.place(hosts.text(2, quota: "96MiB"), on: host) }
        #expect(hosts.hasLogged("n1", "waiting: inventory mismatch on n2: digest"), "\(fleet.log("n1"))")
        #expect(eventually { fleet.covey("status").output.contains("waiting: inventory mismatch on n2") })
        let onHost = Subprocess.run(ExternalTools.covey, ["status", fleet.directory + "/n1/etc/covey/inventory.yaml"])
        #expect(onHost.output.contains("waiting: inventory mismatch on n2"), "\(onHost.output)")
        #expect(Dictionary(uniqueKeysWithValues: Self.names.map { ($0, hosts.process($0)) }) == before)

        // Nothing changes with an invalid file either, or while the cluster is paused.
        try hosts.place(hosts.text(2, quota: "96MiB").replacing("quota:", with: "qouta:"), on: "n2")
        #expect(hosts.hasLogged("n2", "inventory.yaml:4:30: error:"), "\(fleet.log("n2"))")
        #expect(hosts.hasLogged("n1", "invalid inventory on n2: "), "\(fleet.log("n1"))")
        let doctor = fleet.covey("doctor").output
        #expect(doctor.contains("FAIL inventory.file n2: ") && doctor.contains(":4:30: error:"), "\(doctor)")
        #expect(fleet.covey("pause", "--reason", "looking").status == 0)
        try hosts.place(hosts.text(2, quota: "96MiB"), on: "n2")
        #expect(hosts.hasLogged("n1", "waiting: paused on n1: looking"), "\(fleet.log("n1"))")
        #expect(Dictionary(uniqueKeysWithValues: Self.names.map { ($0, hosts.process($0)) }) == before)
        fleet.kill("n1")
        hosts.start("n1", crashAt: "restart/intent")
        #expect(fleet.covey("resume").status == 0)

        // The coordinator is killed when it reaches its own member, and resumes after its restart.
        #expect(hosts.hasLogged("n1", "op converge-"), "\(fleet.log("n1"))")
        #expect(
            eventually {
                fleet.covey("member", "ls").output.split(separator: "\n").contains { $0.hasPrefix("n1 ") && $0.contains(" down ") }
            })
        fleet.kill("n1")
        hosts.start("n1")
        try #require(hosts.settled(2), "\(fleet.log("n1"))\n\(fleet.log("n2"))")
        for host in Self.names {
            let now = hosts.process(host)
            #expect(!now.isEmpty && now != before[host], "\(host) was restarted")
            #expect(fleet.text("\(host)/etc/covey/main/server.yaml").contains("quota-backend-bytes: 100663296"))
        }
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
        let shown = fleet.covey("op", "show").output
        #expect(shown.contains("converge") && shown.contains("agent:n1"), "\(shown)")

        // An irreversible change waits for an operator, and the log names the command.
        for host in Self.names {
            let two = hosts.text(3, quota: "96MiB").replacing("n3: {", with: "n3: {role: spare, ")
            try hosts.place(two.replacing("quietTime: 1s", with: "quietTime: 1s, evenVoters: true"), on: host)
        }
        #expect(
            hosts.hasLogged("n1", "waiting for an operator: the inventory removes n3, which cannot be undone: covey apply"),
            "\(fleet.log("n1"))")
        #expect(fleet.covey("member", "ls").output.contains("n3 "))
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `a new inventory grows a cluster from one member to three, although an agent is killed`() throws {
        let hosts = try Hosts()
        let fleet = hosts.fleet
        // The agent on n3 crashes while that host is added as a member, after its server was started.
        for host in Self.names { hosts.start(host, crashAt: host == "n3" ? "unmask+enable+start/acted" : "") }
        var first = hosts.text(1)
        for host in ["n2", "n3"] { first = first.replacing("\(host): {", with: "\(host): {role: spare, ") }
        // The intermediate issuer is not a member yet.
        try FileSystem.write(Array(first.utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        #expect(fleet.covey("ca", "distribute").status == 0)
        for host in Self.names { try hosts.place(first, on: host) }
        try #require(hosts.settled(1), "\(fleet.log("n1"))")
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")

        try hosts.write(2)
        for host in Self.names { try hosts.place(hosts.text(2), on: host) }
        #expect(hosts.hasLogged("n1", "failed, will retry: STOPPED") || hosts.hasLogged("n1", "the agent on n3 is unreachable"))
        fleet.kill("n3")
        #expect(hosts.hasLogged("n1", "waiting: the agent on n3 is unreachable"), "\(fleet.log("n1"))")
        hosts.start("n3")
        try #require(hosts.settled(2), "\(fleet.log("n1"))\n\(fleet.log("n3"))")
        #expect(fleet.log("n1").contains("this host is resuming converge-"))
        let list = fleet.covey("member", "ls").output
        #expect(list.split(separator: "\n").filter { $0.contains(" ok ") }.count == 3, "\(list)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
    }
}
