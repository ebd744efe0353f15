// Creates a cluster, interrupts operations, and replaces running and dead members. The agents are real processes without systemd, each with
// its own root directory and loopback address.

import Crypto
import Glibc
import InventorySupport
import JSON
import Linux
import Planner
import Protobuf
import TestSupport
import Testing

@Suite(.serialized) struct FleetTests {
    final class Fleet {
        let directory = temporaryDirectory("fleet")
        private var agents: [String: UpProcess] = [:]
        let hosts = ["n1", "n2", "n3", "n4"]
        /// The client endpoint of the first host.
        private(set) var endpoint = ""

        /// The inventory without additional settings.
        private let plain: String

        func inventory(_ settings: String) -> String { plain + settings }

        /// `server`: the inventory's `spec.server`, if it is not the default. `settings`: more lines of the inventory's `spec`.
        init(_ settings: String = "", server: String = "") throws {
            // Each test uses its own addresses, because all agents listen on the same port.
            let net = "127.\(Int.random(in: 60..<250)).\(Int.random(in: 1..<250))"
            // Test machines have slow disks and little free space, and tests cannot wait for the default quiet time.
            var text =
                "metadata: {name: main}\nspec:\n  supervisor: processes\n  storage: {maxFsyncP99: 1s, quota: 64MiB}\n"
                + "  policy: {quietTime: 1s}\n"
                + (server.isEmpty ? "" : "  server: \(server)\n") + "  hosts:\n"
            for (i, name) in hosts.enumerated() {
                let role = i == 3 ? ", role: spare" : ""
                let port = freePort()
                if i == 0 { endpoint = "https://\(net).1:\(port)" }
                text +=
                    "    \(name): {address: \(net).\(i + 1), client: \(port), peer: \(freePort()), metrics: \(freePort())\(role)}\n"
            }
            plain = text
            try FileSystem.write(Array((text + settings).utf8), to: directory + "/cluster.yaml", mode: 0o600)
            try FileSystem.makeDirectories(directory + "/bin")
            symlink(ExternalTools.covey, directory + "/bin/covey")
        }

        deinit {
            agents.removeAll()
            _ = Subprocess.run("/bin/rm", ["-rf", directory])
        }

        func covey(_ words: String...) -> Subprocess {
            Subprocess.run(
                "/bin/sh",
                ["-c", "PATH=$0/bin:$PATH; cd $0; exec covey \"$@\" 2>&1", directory] + words
                    + ["-f", "cluster.yaml", "--state-dir", directory + "/state"])
        }

        func start(_ host: String, crashAt point: String = "", more: [String] = []) {
            let command = ["env", "COVEY_AGENT_CRASH=\(point)", ExternalTools.covey, "agent"]
            agents[host] = UpProcess(
                ["--root", "\(directory)/\(host)", "--supervisor", "processes"] + more, command: command, name: host, logs: directory
            )
            #expect(agents[host]?.waitForOutput("\(host) listening on") == true)
        }

        func log(_ host: String) -> String { agents[host]?.events ?? "" }

        func kill(_ host: String) { agents[host] = nil }

        /// Kills an agent. Its member exits shortly afterwards.
        func killWithMember(_ host: String) {
            kill(host)
            #expect(
                eventually {
                    covey("member", "ls").output.split(separator: "\n").first { $0.hasPrefix(host + " ") }?.contains(" down ") == true
                })
        }

        func etcdctl(_ words: String...) throws -> Subprocess {
            let tools = try #require(ExternalTools.etcd35, "run: make deps")
            return Subprocess.run(
                "/bin/sh",
                ["-c", "eval \"$($0/bin/covey env -f $0/cluster.yaml --state-dir $0/state)\"; exec \"$@\"", directory]
                    + [tools + "/etcdctl", "--command-timeout=20s"] + words)
        }

        /// Checks the first output of a watch through a pipe, and that an interrupt ends it.
        func isWatched() throws {
            let watch = UpProcess(
                ["-f", directory + "/cluster.yaml", "--state-dir", directory + "/state"],
                command: [ExternalTools.covey, "status", "--watch"], name: "watch", logs: directory)
            #expect(eventually { watch.instructions.contains("main  HEALTHY  voters 3 healthy 3") }, "\(watch.instructions)")
            #expect(watch.end("INT") == 0)
        }

        func token(_ host: String) -> String? {
            let lines = text("\(host)/var/lib/covey-agent/main/ledger.json").split(separator: "\n")
            return lines.first { $0.contains("\"token\"") }.map(String.init)
        }

        /// Lets the operator's certificate expire, as after a month with only read-only commands.
        func operatorExpires() throws {
            let pki = directory + "/state/main/pki", client = directory + "/state/main/client"
            let ca = try CertificateAuthority(
                certificate: Certificate.load(pki + "/client-ca.crt")[0],
                key: PrivateKey.load(pki + "/client-ca.key", mustBePrivate: true))
            let key = try PrivateKey.generate()
            let profile = CertificateTemplate(
                commonName: "root", organizations: ["main"], usages: [.client], now: Int64(time(nil)) - 40 * 86_400,
                validitySeconds: 30 * 86_400)
            try FileSystem.write(key.pem, to: client + "/client.key", mode: 0o600)
            try FileSystem.write(ca.issue(profile, for: key).pem, to: client + "/client.crt", mode: 0o644)
        }

        /// Ctrl-C between two members stops the operation and prints how to resume it. No other operation starts until it has been
        /// finished.
        func isInterrupted() {
            let restart = UpProcess(
                ["--soak", "10m", "-f", directory + "/cluster.yaml", "--state-dir", directory + "/state"],
                command: [ExternalTools.covey, "restart"], name: "restart", logs: directory)
            #expect(restart.waitForOutput("[ok ] 1/3 restart"))
            #expect(restart.end("INT") == 4, "\(restart.events)")
            #expect(restart.events.contains("STOPPED: interrupted") && restart.events.contains("next: covey op resume restart-"))
            #expect(covey("restart").status == 5)
            let resumed = covey("op", "resume", "--soak", "0s")
            #expect(resumed.status == 0 && resumed.output.contains("[ok ] 2/2 restart"), "\(resumed.output)")
        }

        func generation() -> String {
            text("n1/var/lib/covey-agent/main/ledger.json").split(separator: "\n").first { $0.contains("generation") }.map(
                String.init) ?? ""
        }

        /// An alarm, or a member that was added by hand, makes commands refuse to start an operation.
        func refusesAlarmsAndUnknownMembers() throws {
            let before = generation()
            let credentials = ["ca.crt", "client.crt", "client.key"].map { "\(directory)/state/main/client/\($0)" }
            let first = covey("member", "ls").output.split(separator: "\n").first { $0.hasPrefix("n1 ") }?.split(separator: " ")
            let id = try #require(first.flatMap { $0.count > 1 ? UInt64($0[1], radix: 16) : nil })
            let raised = Subprocess.run(
                "/usr/bin/curl",
                [
                    "-s", "--cacert", credentials[0], "--cert", credentials[1], "--key", credentials[2], "-d",
                    "{\"action\":\"ACTIVATE\",\"memberID\":\"\(id)\",\"alarm\":\"NOSPACE\"}",
                    endpoint + "/v3/maintenance/alarm",
                ])
            #expect(raised.output.contains("NOSPACE"), "\(raised.output)")
            let alarmed = covey("member", "replace", "n2", "n4")
            #expect(alarmed.status == 3 && alarmed.output.contains("ALARM: NOSPACE on n"), "\(alarmed.output)")
            #expect(covey("restart").status == 3)
            #expect(covey("member", "move-leader", "--override", "ALARM").status == 2, "without a reason")
            #expect(covey("member", "move-leader", "--override", "MEMBERS", "--reason", "no").status == 2)
            let moved = covey("member", "move-leader", "--override", "ALARM", "--reason", "it is being dealt with")
            #expect(moved.status == 0, "\(moved.output)")
            let record = "--override=ALARM --reason=it is being dealt with"
            #expect(covey("op", "show").output.contains(record))
            #expect(text("n1/var/lib/covey-agent/main/journal").contains("move-leader \(record)"))
            #expect(try etcdctl("alarm", "disarm").status == 0)

            // Servers refuse membership changes until their peer connections are five seconds old.
            var added = try etcdctl("member", "add", "ghost", "--learner", "--peer-urls", "https://127.0.0.9:9")
            _ = try eventually(seconds: 1) {
                guard added.status != 0, added.output.contains("unhealthy cluster") else { return true }
                added = try etcdctl("member", "add", "ghost", "--learner", "--peer-urls", "https://127.0.0.9:9")
                return false
            }
            let words = added.output.split(separator: " ")
            let ghost = try #require(words.count > 1 && added.status == 0 ? String(words[1]) : nil, "\(added.output)")
            let haunted = covey("member", "replace", "n2", "n4", "--override", "ALARM", "--reason", "x")
            #expect(haunted.status == 3 && haunted.output.contains("MEMBERS: member \(ghost) at https://127.0.0.9:9"), "\(haunted.output)")
            #expect(haunted.output.contains("cannot be overridden"))
            #expect(try etcdctl("member", "remove", ghost).status == 0)
            #expect(generation() == before && !before.isEmpty, "nothing was changed")
        }

        func movesTheLeader() throws {
            for target in ["n2", "n3"] {
                let moved = covey("member", "move-leader", "--to", target)
                #expect(moved.status == 0, "\(moved.output)")
                let line = covey("member", "ls").output.split(separator: "\n").first { $0.hasPrefix("\(target) ") }
                #expect(line?.hasSuffix("leader") == true, "\(line ?? "")")
            }
            #expect(covey("member", "move-leader", "--to", "n3").output.contains("is already the leader"))
            #expect(covey("member", "move-leader", "--to", "n4").status == 2, "no member")
        }

        /// Returns a file's text, or an empty string if it does not exist.
        func text(_ path: String) -> String {
            (try? FileSystem.read("\(directory)/\(path)")).map { String(decoding: $0, as: UTF8.self) } ?? ""
        }
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `a bootstrap survives an agent crash, and live and dead members can be replaced`()
        throws
    {
        let fleet = try Fleet(server: "{accessLog: writes}")
        let enrolled = fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST")
        try #require(enrolled.status == 0, "\(enrolled.output)")
        for host in fleet.hosts where host != "n2" { fleet.start(host) }
        #expect(fleet.covey("apply").status == 3, "an agent is missing")
        fleet.start("n2", crashAt: "render/intent")

        let stopped = fleet.covey("apply")
        try #require(stopped.status == 4 && stopped.output.contains("covey op resume"), "\(stopped.output)")
        fleet.kill("n2")
        fleet.start("n2")
        #expect(fleet.covey("apply").status == 5, "the operation has not ended")
        let resumed = fleet.covey("op", "resume")
        try #require(resumed.status == 0, "\(resumed.output)")
        #expect(resumed.output.contains("first write acknowledged by a quorum"))
        let again = fleet.covey("apply")
        #expect(again.status == 0 && again.output.contains("Nothing to do"), "\(again.output)")
        for host in ["n1", "n2", "n3"] {
            #expect(fleet.text("\(host)/etc/covey/main/server.yaml").contains("initial-cluster-state: \"existing\""))
        }
        let accepted = fleet.covey("kubeadm")
        #expect(accepted.status == 0 && accepted.output.contains("kubeadm.k8s.io/v1beta4"), "\(accepted.output)")
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")
        // The write appears shortly in the access log of whichever member received it.
        #expect(eventually { fleet.covey("who", "greeting").output.contains("written by certificate root, from 127.") })
        let nobody = fleet.covey("who", "greetings")
        #expect(nobody.status == 1 && nobody.output.contains("The key does not exist."), "\(nobody.output)")

        try fleet.refusesAlarmsAndUnknownMembers()
        try fleet.movesTheLeader()

        fleet.kill("n4")
        fleet.start("n4", crashAt: "unmask+enable+start/acted")
        let halfway = fleet.covey("member", "replace", "n2", "n4")
        try #require(halfway.status == 4, "\(halfway.output)")
        fleet.kill("n4")
        fleet.start("n4")
        let living = fleet.covey("op", "resume")
        try #require(living.status == 0, "\(living.output)")
        fleet.killWithMember("n3")
        #expect(fleet.covey("member", "replace", "n3", "n2").status == 3, "the operator has not attested that it is dead")
        let dead = fleet.covey("member", "replace", "n3", "n2", "--attest-dead", "n3")
        try #require(dead.status == 0, "\(dead.output)")
        let list = fleet.covey("member", "ls").output
        #expect(
            !list.contains("n3 ") && list.split(separator: "\n").filter { $0.contains(" ok ") }.count == 3, "\(list)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
        try fleet.operatorExpires()
        let status = fleet.covey("status")
        #expect(status.status == 0 && status.output.contains("main  HEALTHY  voters 3"), "\(status.output)")
        #expect(status.output.contains("issued the operator's client certificate"), "\(status.output)")
        #expect(status.output.contains("n3 is not a member, but the inventory calls it a voter"), "\(status.output)")
        let onHost = Subprocess.run(
            ExternalTools.covey, ["status", "--detailed-exitcode", fleet.directory + "/n4/etc/covey/main/cluster.yaml"])
        #expect(onHost.status == 10 && onHost.output.contains("n4 is a member"), "\(onHost.output)")
        try fleet.isWatched()

        fleet.isInterrupted()
        let renewed = fleet.covey("certs", "renew", "n1")
        #expect(renewed.status == 0, "\(renewed.output)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
        let ended = fleet.covey("decommission", "--cluster", "--confirm", "main")
        #expect(ended.status == 0, "n3 is no member and is not asked: \(ended.output)")
        let refused = fleet.covey("kubeadm")
        #expect(refused.status == 1 && refused.output.contains("is unreachable"), "\(refused.output)")
        #expect(fleet.covey("kubeadm", "--skip-check").status == 0)
    }

    /// Returns the version that `etcd --version` prints.
    func version(_ binary: String) -> String {
        Subprocess.run(binary, ["--version"]).output.split(separator: "\n").first.map { String($0.dropFirst(14)) } ?? ""
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"), arguments: ["3.5", "3.4"] + ExternalTools.laterEtcd)
    func `bootstrap, replacement and restart also work with upstream etcd`(_ which: String) throws {
        let known = which == "3.5" ? ExternalTools.etcd35.map { $0 + "/etcd" } : ExternalTools.etcd34Server
        let binary = try #require(which.hasPrefix("/") ? which : known)
        let version = version(binary)
        // One case runs without client TLS.
        let isOpen = which == "3.4"
        let fleet = try Fleet(isOpen ? "  tls: {clientCA: {mode: none}}\n" : "", server: "{engine: etcd, binary: \(binary)}")
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)\n\(fleet.text("n1/var/lib/covey-agent/main/server.log").suffix(3000))")
        #expect(try fleet.etcdctl("put", "greeting", "hello").output == "OK\n")
        let status = fleet.covey("status")
        #expect(status.status == 0 && status.output.contains(version), "\(status.output)")
        let refused = fleet.covey("kubeadm")
        let reason = isOpen ? "spec.tls.clientCA: has mode none" : "has version \(version), but kubeadm needs 3.5.24"
        let isLate = which.hasPrefix("/")
        #expect(refused.status == (isLate ? 0 : 1) && refused.output.contains(reason) != isLate, "\(refused.output)")
        let page = "http://\(fleet.endpoint.split(separator: "/")[1].split(separator: ":")[0]):2377/metrics"
        #expect(
            eventually {
                let metrics = Subprocess.run("/usr/bin/curl", ["-s", page]).output
                return metrics.contains("covey_cluster_health{cluster=\"main\"} 0")
                    && metrics.contains("covey_cluster_tolerance{cluster=\"main\"} 1")
            }, "\(Subprocess.run("/usr/bin/curl", ["-s", page]).output)")
        let living = fleet.covey("member", "replace", "n2", "n4")
        try #require(living.status == 0, "\(living.output)\n\(fleet.text("n4/var/lib/covey-agent/main/server.log").suffix(3000))")
        fleet.killWithMember("n3")
        let dead = fleet.covey("member", "replace", "n3", "n2", "--attest-dead", "n3")
        try #require(dead.status == 0, "\(dead.output)")
        let moved = fleet.covey("member", "move-leader", "--to", "n4")
        #expect(moved.status == 0, "\(moved.output)")
        let restarted = fleet.covey("restart", "--soak", "0s")
        #expect(restarted.status == 0, "\(restarted.output)")
        let renewed = fleet.covey("certs", "renew", "n4")
        #expect(renewed.status == 0, "\(renewed.output)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
        #expect(fleet.covey("status").output.hasPrefix("main  HEALTHY  voters 3"))
        #expect(fleet.covey("decommission", "--cluster", "--confirm", "main").status == 0)
    }

    /// Hosts store the inventory with which an operation began, so an attacker can plant a file by starting an operation with it.
    @Test func `op resume runs no hook and no binary that only the hosts name`() throws {
        let fleet = try Fleet()
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        func use(_ settings: String) throws {
            try FileSystem.write(Array(fleet.inventory(settings).utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
        }
        func hook(_ name: String, exit code: Int) -> String {
            "  hooks: {shell: true, beforeStep: ['echo \(name) >> \(fleet.directory)/ran; exit \(code)']}\n"
        }
        for host in fleet.hosts { fleet.start(host, crashAt: host == "n3" ? "certificates/intent" : "") }
        try use(hook("planted", exit: 0))
        try #require(fleet.covey("apply").status == 4)
        fleet.start("n3")
        unlink(fleet.directory + "/ran")
        try use(hook("own", exit: 1))
        let resumed = fleet.covey("op", "resume")
        #expect(resumed.status == 4 && fleet.text("ran") == "own\n", "\(resumed.output)")

        try #require(fleet.covey("op", "abort").status == 0)
        let binary = fleet.directory + "/planted"
        let script = "#!/bin/sh\necho binary >> \(fleet.directory)/ran\nexec \(ExternalTools.covey) \"$@\"\n"
        try FileSystem.write(Array(script.utf8), to: binary, mode: 0o755)
        try use("  server: {artifact: {file: \(binary), allowUnsigned: true}}\n")
        fleet.kill("n3")
        fleet.start("n3", crashAt: "certificates/intent")
        let begun = fleet.covey("apply")
        try #require(begun.status == 4, "\(begun.output)")
        unlink(fleet.directory + "/ran")
        try use("")
        let refused = fleet.covey("op", "resume")
        #expect(refused.status == 3 && refused.output.contains("does not specify") && fleet.text("ran").isEmpty, "\(refused.output)")
    }

    @Test func `records that one host forges stop no other server and quarantine no other data`() throws {
        let fleet = try Fleet()
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        try #require(fleet.covey("apply").status == 0)
        // The spare forges the records, so that the three members keep running.
        let records = fleet.directory + "/n4/var/lib/covey-agent/main"
        let live = try #require(Ledger(text: fleet.text("n1/var/lib/covey-agent/main/ledger.json")))
        func forge(_ ledger: Ledger, operation: AgentPB.Operation? = nil) throws {
            fleet.kill("n4")
            try FileSystem.write(Array(ledger.json.text().utf8), to: records + "/ledger.json", mode: 0o600)
            var bytes: [UInt8] = []
            operation?.append(to: &bytes)
            if operation != nil { try FileSystem.write(bytes, to: records + "/operation.json", mode: 0o600) }
            fleet.start("n4")
        }
        func expectUntouched(_ result: Subprocess, status: Int32, _ text: String) {
            #expect(result.status == status && result.output.contains(text), "\(result.output)")
            for host in ["n1", "n2", "n3"] {
                #expect(!FileSystem.mayExist("\(fleet.directory)/\(host)/var/lib/covey/quarantine"), "\(host): \(result.output)")
            }
        }
        var successor = live
        successor.token = "main-0123456789abcdef"
        successor.replaced = [Ledger.PreviousIncarnation(token: live.token, notice: "x", certificate: "x")]
        try forge(successor)
        expectUntouched(fleet.covey("apply"), status: 3, "ledgers of different clusters")

        successor.state = .pending
        try forge(successor, operation: AgentPB.Operation(id: "apply-ffffff", kind: "apply", epoch: 7, state: "open"))
        expectUntouched(fleet.covey("op", "resume"), status: 2, "Only n4 has a record")
        expectUntouched(fleet.covey("op", "abort"), status: 2, "Only n4 has a record")
        expectUntouched(fleet.covey("op", "abort", "--confirm", "main"), status: 0, "was aborted")

        var smaller = live
        smaller.members.removeFirst()
        smaller.generation += 10
        try forge(smaller, operation: AgentPB.Operation(id: "apply-eeeeee", kind: "apply", epoch: 17, state: "open"))
        expectUntouched(fleet.covey("op", "abort", "--confirm", "main"), status: 0, "omits healthy members (n1)")
        expectUntouched(fleet.covey("apply"), status: 3, "only one host has recorded its removal")
    }

    @Test func `a bootstrap over unknown data is refused, and an unfinished one can be aborted`() throws {
        let fleet = try Fleet()
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(fleet.directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host, crashAt: host == "n3" ? "certificates/intent" : "") }
        let old = fleet.directory + "/n1/var/lib/covey/main/member"
        try FileSystem.makeDirectories(old)
        let refused = fleet.covey("apply")
        #expect(refused.status == 3 && refused.output.contains("DATA"), "\(refused.output)")
        #expect(fleet.text("n2/var/lib/covey-agent/main/ledger.json").isEmpty, "nothing was changed")
        rmdir(old)

        #expect(fleet.covey("apply").status == 4)
        let token = fleet.text("n1/var/lib/covey-agent/main/ledger.json")
        #expect(token.contains("\"pending\""))
        fleet.kill("n3")
        let aborted = fleet.covey("op", "abort")
        #expect(aborted.status == 0, "\(aborted.output)")
        #expect(fleet.text("n1/var/lib/covey-agent/main/ledger.json").isEmpty)
        // This host was down when the cluster was abandoned, and returns with a ledger that no other host has any more.
        fleet.start("n3")
        #expect(fleet.text("n3/var/lib/covey-agent/main/ledger.json").contains("\"pending\""))
        // That the others have recorded its cluster as ended does not suffice to quarantine its data.
        let evidence = "n3/var/lib/covey/main/member/evidence"
        try FileSystem.makeDirectories(fleet.directory + "/n3/var/lib/covey/main/member")
        try FileSystem.write(Array("data".utf8), to: "\(fleet.directory)/\(evidence)", mode: 0o600)
        let unconfirmed = fleet.covey("apply")
        #expect(unconfirmed.status == 3 && unconfirmed.output.contains("n3 has member data"), "\(unconfirmed.output)")
        #expect(fleet.covey("apply", "--confirm-plan", "main").status == 3)
        #expect(fleet.text(evidence) == "data" && fleet.text("n1/var/lib/covey-agent/main/ledger.json").isEmpty, "nothing was changed")
        let plan = try #require(unconfirmed.output.firstMatch(of: #/--confirm-plan ([0-9a-f]{12})/#)?.output.1)
        let made = fleet.covey("apply", "--confirm-plan", String(plan))
        try #require(made.status == 0, "\(made.output)")
        #expect(made.output.contains("was discarded while this host was offline"), "\(made.output)")
        #expect(fleet.text("n1/var/lib/covey-agent/main/ledger.json") != token)
        #expect(fleet.token("n3") == fleet.token("n1") && fleet.token("n1") != nil)
        let ended = fleet.covey("decommission", "--cluster", "--confirm", "main")
        #expect(ended.status == 0, "\(ended.output)")
    }
}
