// The members of a cluster change to the other engine and back, with real agents, one of which is killed on the way.

import Crypto
import Glibc
import TestSupport
import Testing

@testable import Operations

extension FleetTests {
    private func engines(_ fleet: Fleet) -> [String] {
        ["n1", "n2", "n3"].map { (try? DataDirectoryFormat.engine("\(fleet.directory)/\($0)/var/lib/covey/main")) ?? "unreadable" }
    }

    /// Runs without TLS, like most small clusters. The drills cover migration with TLS.
    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"), arguments: ["3.5"] + ExternalTools.laterEtcd)
    func `an etcd cluster migrates to Covey and back without losing data`(_ which: String) throws {
        let binary = try which == "3.5" ? #require(ExternalTools.etcd35) + "/etcd" : which
        let version = version(binary)
        let fleet = try Fleet(
            "  tls: {clientCA: {mode: none}, peerCA: {mode: none}}\n", server: "{binary: \(binary), engine: etcd} # ours until spring")
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts where host != "n2" { fleet.start(host) }
        fleet.start("n2", crashAt: "change-engine/acted")
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)")
        #expect(try fleet.etcdctl("put", "greeting", "from etcd").output == "OK\n")

        let shown = fleet.covey("migrate", "--to", "covey", "--dry-run")
        #expect(shown.status == 0 && ["etcd \(version)", "so you can migrate back"].allSatisfy(shown.output.contains), "\(shown.output)")
        #expect(fleet.covey("migrate").status == 2, "--to is required")
        #expect(engines(fleet) == ["etcd", "etcd", "etcd"])

        // Followers are migrated first, so make sure that n2 is one.
        #expect(fleet.covey("member", "move-leader", "--to", "n1").status == 0)
        let stopped = fleet.covey("migrate", "--to", "covey", "--soak", "0s")
        try #require(stopped.status == 4 && stopped.output.contains("covey op resume"), "\(stopped.output)")
        #expect(Set(engines(fleet)).count == 2, "it stopped midway: \(engines(fleet))")
        fleet.kill("n2")
        fleet.start("n2")
        let resumed = fleet.covey("op", "resume", "--soak", "0s")
        try #require(resumed.status == 0, "\(resumed.output)")
        #expect(engines(fleet) == ["covey", "covey", "covey"])
        #expect(fleet.text("cluster.yaml").contains("engine: covey} # ours until spring"))
        let settled = fleet.covey("apply")
        #expect(settled.status == 0 && settled.output.contains("Nothing to do"), "\(settled.output)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nfrom etcd\n")
        #expect(try fleet.etcdctl("put", "greeting", "from Covey").output == "OK\n")
        let again = fleet.covey("migrate", "--to", "covey")
        #expect(again.status == 0 && again.output.contains("Nothing to do"), "\(again.output)")

        let back = fleet.covey("migrate", "--to", "etcd", "--soak", "0s")
        try #require(back.status == 0, "\(back.output)\n\(fleet.text("n1/var/lib/covey-agent/main/server.log").suffix(3000))")
        #expect(engines(fleet) == ["etcd", "etcd", "etcd"])
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nfrom Covey\n")
        let status = fleet.covey("status")
        #expect(status.status == 0 && status.output.contains(version), "\(status.output)")
        #expect(status.output.contains("- traffic is not encrypted") && status.output.contains(" http://127."), "\(status.output)")
        #expect(fleet.covey("certs", "verify").status == 3 && fleet.covey("certs", "rotate-ca", "peer").status == 3, "there are none")
        #expect(fleet.covey("rollback").status == 3, "a rollback does not change the engine")
    }
}
