// Version slots and audit logs, with real agents that are killed on the way.

import Crypto
import Glibc
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

extension FleetTests {
    /// Writes the inventory with this artifact.
    private func write(_ fleet: Fleet, _ artifact: String) throws {
        let text = fleet.inventory("").replacing("  hosts:\n", with: "  server: {artifact: {\(artifact)}}\n  hosts:\n")
        try FileSystem.write(Array(text.utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
    }

    private func release(_ fleet: Fleet, _ host: String) -> String {
        let target = try? FileSystem.linkTarget("\(fleet.directory)/\(host)/etc/covey/main/program")
        return target?.split(separator: "/").dropLast().last.map(String.init)
            ?? ""
    }

    @Test func `members are upgraded to a signed release, and every audit log records the operator`() throws {
        let fleet = try Fleet()
        let directory = fleet.directory
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)")
        let packaged = release(fleet, "n1")
        #expect(!packaged.isEmpty && ["n2", "n3"].allSatisfy { release(fleet, $0) == packaged })
        let status = fleet.covey("status")
        #expect(status.status == 0 && status.output.contains(packaged), "\(status.output)")

        // The same binary with another digest.
        let binary = directory + "/covey-next"
        let bytes = Subprocess.run("/bin/sh", ["-c", "cat \(ExternalTools.covey) > \(binary); echo >> \(binary); chmod 755 \(binary)"])
        #expect(bytes.status == 0)
        func tool(_ words: String...) -> Subprocess { Subprocess.run(ExternalTools.covey, words) }
        #expect(tool("artifact", "key", "release", "--output-dir", directory).status == 0)
        #expect(tool("artifact", "key", "other", "--output-dir", directory).status == 0)
        let key = String(decoding: try FileSystem.read(directory + "/release.pub"), as: UTF8.self).trimmed
        let trusting = "file: \(binary), keys: {release: \"\(key)\"}"
        try write(fleet, trusting)
        let unsigned = fleet.covey("apply")
        #expect(unsigned.status == 3 && unsigned.output.contains("is not signed"), "\(unsigned.output)")
        #expect(tool("artifact", "sign", binary, "--key", directory + "/other.key").status == 0)
        #expect(tool("artifact", "verify", binary, "--key", directory + "/release.pub").status == 1)
        let foreign = fleet.covey("apply")
        #expect(foreign.status == 3 && foreign.output.contains("does not match any trusted key (release)"), "\(foreign.output)")
        #expect(tool("artifact", "sign", binary, "--key", directory + "/release.key").status == 0)
        #expect(tool("artifact", "verify", binary, "--key", directory + "/release.pub").status == 0)
        #expect(release(fleet, "n1") == packaged, "nothing was changed")

        fleet.kill("n2")
        fleet.start("n2", crashAt: "activate/kept")
        #expect(eventually { fleet.covey("status", "--detailed-exitcode").status == 10 }, "healthy, and the inventory differs")
        let stopped = fleet.covey("apply", "--soak", "2s")
        try #require(stopped.status == 4 && stopped.output.contains("restart n2 into"), "\(stopped.output)")
        fleet.kill("n2")
        fleet.start("n2")
        #expect(eventually { fleet.covey("status").output.contains("main  HEALTHY") })
        let rolled = fleet.covey("op", "resume", "--soak", "2s")
        try #require(rolled.status == 0, "\(rolled.output)")
        let next = release(fleet, "n1")
        #expect(next != packaged && ["n2", "n3"].allSatisfy { release(fleet, $0) == next })
        let settled = fleet.covey("apply")
        #expect(settled.status == 0 && settled.output.contains("Nothing to do"), "\(settled.output)")
        let list = fleet.covey("artifact", "ls").output.split(separator: "\n").map(String.init)
        #expect(list.filter { $0.contains(next) && $0.contains("release") && $0.hasSuffix("runs") }.count == 3, "\(list)")
        #expect(list.filter { $0.contains(packaged) }.count >= 3, "the way back is kept: \(list)")

        audits(fleet)
    }

    private func audits(_ fleet: Fleet) {
        let shown = fleet.covey("audit", "--last", "500").output
        #expect(shown.contains("ARTIFACT: ") && shown.contains("activate") && shown.contains("operator 127."), "\(shown)")
        let good = fleet.covey("audit", "--verify")
        #expect(good.status == 0 && good.output.split(separator: "\n").filter { $0.contains("  intact  ") }.count == 4, "\(good.output)")
        let file = "\(fleet.directory)/n3/var/lib/covey-agent/main/audit/\(AuditChain.name(0))"
        #expect(Subprocess.run("/bin/sed", ["-i", "2s/operator/somebody/", file]).status == 0)
        let broken = fleet.covey("audit", "--verify")
        #expect(broken.status == 1 && broken.output.contains("n3  BROKEN  record 1 "), "\(broken.output)")
        let onHost = Subprocess.run(
            ExternalTools.covey, ["audit", "--verify", "--dir", String(file.dropLast(AuditChain.name(0).count + 1))])
        #expect(onHost.status == 1 && onHost.output.contains("record 1 "), "\(onHost.output)")
    }
}

extension String {
    fileprivate var trimmed: String { String(prefix { $0 != "\n" }) }
}
