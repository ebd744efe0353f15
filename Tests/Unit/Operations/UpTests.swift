// A local cluster as a person runs one: from an inventory, with TLS, used through a real etcdctl, killed and started again.

import Crypto
import Glibc
import JSON
import Linux
import TestSupport
import Testing

@Suite(.serialized) struct UpTests {
    /// An inventory with unused ports, in its own directory.
    private final class Workplace {
        let directory = temporaryDirectory("up")
        var file: String { directory + "/cluster.yaml" }
        var state: String { directory + "/state" }
        let clientPorts: [Int]

        init(voters: Int = 3) throws {
            let ports = (0..<3 * voters).map { _ in freePort() }
            clientPorts = (0..<voters).map { ports[3 * $0] }
            let hosts = (0..<voters).map { i in
                "    m\(i + 1): {address: 127.0.0.1, client: \(ports[3 * i]), peer: \(ports[3 * i + 1]), metrics: \(ports[3 * i + 2])}\n"
            }
            let text = "metadata: {name: t}\nspec:\n  supervisor: processes\n  server: {accessLog: writes}\n  hosts:\n" + hosts.joined()
            try FileSystem.write(Array(text.utf8), to: file, mode: 0o600)
        }

        deinit { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }

        func up() -> UpProcess { UpProcess([file, "--state-dir", state], logs: directory) }

        func covey(_ words: String...) -> Subprocess { Subprocess.run(ExternalTools.covey, words) }

        func status() -> Subprocess { covey("status", file, "--state-dir", state) }

        /// Runs etcdctl with the environment file that `covey up` writes.
        func etcdctl(_ words: String...) throws -> Subprocess {
            let tools = try #require(ExternalTools.etcd35, "run: make deps")
            return Subprocess.run(
                "/bin/sh", ["-c", ". \(state)/t/client/env; exec \"$@\"", "sh", tools + "/etcdctl", "--command-timeout=20s"] + words)
        }
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `a cluster is created, serves TLS, survives kills, and restarts with its data`() throws {
        let place = try Workplace()
        #expect(place.status().status == 3)
        let first = place.up()
        try #require(first.waitForOutput("ready after"), "\(first.events)")
        // The instructions follow the event, on another stream.
        try #require(eventually { first.instructions.contains("the same command starts it again") }, "\(first.instructions)")
        #expect(first.instructions.contains("https://127.0.0.1:\(place.clientPorts[0]),"))
        #expect(try place.etcdctl("put", "greeting", "hello").output == "OK\n")
        #expect(try place.etcdctl("get", "greeting").output == "greeting\nhello\n")
        func who() -> String { place.covey("who", "greeting", "-f", place.file, "--state-dir", place.state).output }
        #expect(eventually { who().contains("written by certificate root, from 127.0.0.1:") }, "\(who())")
        #expect(try place.etcdctl("endpoint", "health").status == 0)
        let healthy = place.status()
        #expect(healthy.status == 0 && healthy.output.hasPrefix("t  HEALTHY  voters 3 quorum 2 can lose 1"), "\(healthy.output)")

        // The status page shows the same as `covey status`.
        let page = try #require(first.instructions.split(separator: "\n").first { $0.contains("dashboard") }?.split(separator: " ").last)
        func shown() -> JSONValue? {
            let served = Subprocess.run("/usr/bin/curl", ["-s", "--max-time", "5", "\(page)status.json"]).output
            return (try? JSONValue(parsing: served))?["clusters"]?.array?.first?["status"]
        }
        #expect(eventually { shown() != nil })
        let seen = try #require(shown())
        let command = place.covey("status", place.file, "--state-dir", place.state, "-o", "json")
        let printed = try JSONValue(parsing: command.output)
        for field in ["clusterID", "level", "summary", "reasons", "notes", "voters", "tolerance", "leader"] {
            #expect(seen[field] != nil && seen[field] == printed[field], "\(field)")
        }

        let kubeadm = place.covey("kubeadm", "-f", place.file, "--state-dir", place.state, "--output-dir", place.directory + "/kubeadm")
        #expect(kubeadm.status == 0 && kubeadm.output.contains("- https://127.0.0.1:\(place.clientPorts[2])"), "\(kubeadm.output)")

        // A client without a certificate is refused.
        let outsider = Subprocess.run(
            "/usr/bin/curl", ["-sk", "--max-time", "5", "https://127.0.0.1:\(place.clientPorts[0])/health"])
        #expect(outsider.status != 0, "\(outsider.output)")

        let second = Subprocess.run(ExternalTools.covey, ["up", place.file, "--state-dir", place.state])
        #expect(second.status == 5 && second.output.contains("is already up"), "\(second.output)")

        let victim = try #require(first.processID("m2"))
        kill(victim, SIGKILL)
        #expect(first.waitForOutput("m2  ended with signal 9"))
        #expect(eventually { first.processID("m2") != victim }, "\(first.events)")
        #expect(eventually(seconds: 60) { place.status().status == 0 }, "\(place.status().output)")

        #expect(first.end("INT") == 0, "\(first.events)")
        let lines = first.events.split(separator: "\n")
        #expect(lines.filter { $0.hasSuffix("  stopped") }.count == 3, "\(first.events)")
        let down = place.status()
        #expect(down.status == 13 && down.output.contains("`covey up` is not running"), "\(down.output)")

        let again = place.up()
        try #require(again.waitForOutput("ready after"), "\(again.events)")
        #expect(
            again.events.contains("starting m1, m2, m3 with their data")
                && !["issued the", "created the"].contains(where: again.events.contains), "\(again.events)")
        #expect(try place.etcdctl("get", "greeting").output == "greeting\nhello\n")
        #expect(again.end("TERM") == 0)
    }

    @Test func `members exit with their supervisor, and the cluster restarts with its data`() throws {
        let place = try Workplace(voters: 1)
        let first = place.up()
        try #require(first.waitForOutput("ready after"), "\(first.events)")
        let member = try #require(first.processID("m1"))
        _ = first.end("KILL")
        #expect(eventually { !canConnect(port: place.clientPorts[0]) })
        #expect(eventually { kill(member, 0) != 0 })
        let again = place.up()
        try #require(again.waitForOutput("ready after"), "\(again.events)")
        #expect(again.end("INT") == 0)
    }

    @Test func `a bootstrap killed at any point is completed by the next run`() throws {
        for moment in ["creating it with", "created the peer CA", "m1  started", "m3  started", "m2  healthy"] {
            let place = try Workplace()
            let first = place.up()
            #expect(first.waitForOutput(moment), "\(first.events)")
            _ = first.end("KILL")
            #expect(eventually { place.clientPorts.allSatisfy { !canConnect(port: $0) } })
            let second = place.up()
            try #require(second.waitForOutput("ready after"), "killed at \"\(moment)\":\n\(first.events)\n\(second.events)")
            #expect(place.status().status == 0, "\(place.status().output)")
            #expect(second.end("INT") == 0)
        }
    }

    @Test func `a CA key without its certificate is replaced only before members have data`() throws {
        let place = try Workplace(voters: 1)
        let pki = place.state + "/t/pki"
        try FileSystem.makeDirectories(pki)
        try FileSystem.write(PrivateKey.generate().pem, to: pki + "/client-ca.key", mode: 0o600)
        let first = place.up()
        try #require(first.waitForOutput("ready after"), "\(first.events)")
        #expect(first.end("INT") == 0)
        #expect(unlink(pki + "/client-ca.crt") == 0)
        let second = place.covey("up", place.file, "--state-dir", place.state)
        #expect(second.status != 0 && second.output.contains("client-ca.crt"), "\(second.output)")
    }

    @Test func `a member that lost its data is skipped, and a majority that did is refused`() throws {
        let place = try Workplace()
        let first = place.up()
        try #require(first.waitForOutput("ready after"), "\(first.events)")
        #expect(first.end("INT") == 0)
        _ = Subprocess.run("/bin/rm", ["-rf", place.state + "/t/members/m2/data"])
        let second = place.up()
        try #require(second.waitForOutput("ready after"), "\(second.events)")
        #expect(second.events.contains("m2  skipped: its data is gone"))
        #expect(place.status().status == 12)
        #expect(second.end("INT") == 0)
        _ = Subprocess.run("/bin/rm", ["-rf", place.state + "/t/members/m3/data"])
        let third = place.covey("up", place.file, "--state-dir", place.state)
        #expect(third.status == 3 && third.output.contains("only 1 of 3 members can start"), "\(third.output)")
    }

    @Test func `a port in use is reported before anything is created`() throws {
        let place = try Workplace(voters: 1)
        let listener = socket(AF_INET, Int32(SOCK_STREAM.rawValue), 0)
        defer { close(listener) }
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = UInt16(place.clientPorts[0]).bigEndian
        address.sin_addr.s_addr = UInt32(0x7f00_0001).bigEndian
        let bound = withUnsafePointer(to: &address) {
            $0.withMemoryRebound(to: sockaddr.self, capacity: 1) { bind(listener, $0, socklen_t(MemoryLayout<sockaddr_in>.size)) }
        }
        try #require(bound == 0 && listen(listener, 1) == 0)
        let result = place.covey("up", place.file, "--state-dir", place.state)
        #expect(result.status == 3 && result.output.contains("m1 cannot listen on client port \(place.clientPorts[0])"), "\(result.output)")
        #expect(try !FileSystem.exists(place.state + "/t/ledger.json"))
    }

    @Test func `kubeadm gets no certificates without an existing cluster`() throws {
        let directory = temporaryDirectory("kubeadm")
        defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
        let inventory = ExternalTools.root + "/Inventory/three-node.yaml"
        let result = Subprocess.run(
            ExternalTools.covey, ["kubeadm", "-f", inventory, "--state-dir", directory + "/state", "--output-dir", directory + "/out"])
        #expect(result.status == 1 && result.output.contains("the CA keys of main are not in"), "\(result.output)")
        #expect(try !FileSystem.exists(directory + "/state") && !FileSystem.exists(directory + "/out"))
    }

    @Test func `an inventory for systemd, or an invalid one, is refused`() throws {
        let systemd = Subprocess.run(ExternalTools.covey, ["up", ExternalTools.root + "/Inventory/three-node.yaml"])
        #expect(systemd.status == 3 && systemd.output.contains("needs spec.supervisor: processes"), "\(systemd.output)")
        #expect(Subprocess.run(ExternalTools.covey, ["up", "/nonexistent.yaml"]).status == 2)
        #expect(Subprocess.run(ExternalTools.covey, ["up", "a", "b"]).status == 2)
    }
}
