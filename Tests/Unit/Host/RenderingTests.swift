// The configuration files, drop-ins and units that result from inventories.

import CLI
import Daemon
import IO
import Telemetry
import TestSupport
import Testing

@testable import Host
@testable import Inventory

@Suite struct RenderingTests {
    private static let data = ExternalTools.root + "/Tests/Unit/Host/Data"

    private func example(_ name: String) throws -> Inventory {
        try InventoryFile.read(ExternalTools.root + "/Inventory/\(name).yaml").inventory
    }

    private func identity(_ inventory: Inventory) -> MemberIdentity {
        var identity = MemberIdentity.existing(inventory)
        identity.state = .new
        identity.token = "token-1"
        return identity
    }

    @Test(arguments: ["three-node", "five-node-zones"]) func `a host's files match the golden files`(_ name: String) throws {
        let inventory = try example(name)
        for file in HostFileRenderer.all(inventory, inventory.hosts[0], identity(inventory)) {
            let last = file.path.split(separator: "/").last!
            #expect(Golden.difference("\(Self.data)/\(name)/\(last)", file.text) == nil)
        }
    }

    @Test(arguments: ["covey", "etcd"]) func `the unit starts the binary that the release link points to`(_ engine: String) throws {
        let text = "metadata: {name: main}\nspec: {server: {engine: \(engine)}, hosts: {kv1: 10.0.0.1}}\n"
        let inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
        let lines = HostFileRenderer.dropIn(inventory, binary: "/etc/covey/main/program").text.split(separator: "\n")
        let wanted = engine == "covey" ? "program server --config-file" : "program --config-file"
        let start = "ExecStart=/etc/covey/main/\(wanted)=/etc/covey/%i/server.yaml"
        #expect(lines.filter { $0.hasPrefix("ExecStart=") } == ["ExecStart=", start[...]])
        let without = HostFileRenderer.dropIn(inventory, binary: nil).text
        #expect(without.contains("ExecStart") == (engine == "etcd"))
    }

    @Test func `a local member's command line matches the golden file`() throws {
        let inventory = try example("local")
        let directories = MemberPaths(data: "/s/local/members/m1/data", tls: "/s/local/members/m1/tls")
        let words = ServerSettings(inventory, inventory.hosts[0], identity(inventory), directories).commandLine
        #expect(Golden.difference("\(Self.data)/local/m1.words", words.joined(separator: "\n") + "\n") == nil)
    }

    /// Returns the configuration that the server parses from the arguments or the file.
    private func configuration(_ words: [String], file: String = "") throws -> ServerConfiguration {
        let outcome = ServerCommandLine.read(words, program: "covey server", environment: EnvironmentVariables([])) { _ in
            .success(Array(file.utf8))
        }
        guard case .start(let configuration, _, let notices) = outcome else {
            Issue.record("refused: \(outcome)")
            throw CancellationError()
        }
        // Nothing that is rendered is outdated or without effect here.
        #expect(notices.filter { $0.level != .info }.map { "\($0.message) \($0.fields)" } == [])
        return configuration
    }

    @Test(arguments: ["three-node", "five-node-zones"]) func `the configuration file and the command line give the same settings`(
        _ name: String
    ) throws {
        let inventory = try example(name)
        for host in inventory.voters {
            let settings = ServerSettings(inventory, host, identity(inventory), HostFileRenderer.directories(inventory))
            let fromWords = try configuration(settings.commandLine)
            let fromFile = try configuration(["--config-file=/c"], file: settings.configurationFile)
            #expect("\(fromFile)" == "\(fromWords)")
            #expect(fromFile.name == host.name)
            #expect(fromFile.clientTLS.requiresClientCertificate && fromFile.peerTLS.requiresClientCertificate)
            #expect(fromFile.initialClusterToken == "token-1")
        }
    }

    private func upstream(_ more: String = "") throws -> InventoryFile {
        let text =
            "metadata: {name: main}\nspec:\n  server: {engine: etcd}\n  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}\n" + more
        return try InventoryFile.parse(Array(text.utf8), "c.yaml")
    }

    @Test(
        .enabled(if: ExternalTools.required(ExternalTools.etcd35) && ExternalTools.required(ExternalTools.etcd34Server), "needs etcd"),
        arguments: ["3.5", "3.4"])
    func `upstream knows every flag that is rendered for it`(_ version: String) throws {
        let binary = try #require(version == "3.5" ? ExternalTools.etcd35.map { $0 + "/etcd" } : ExternalTools.etcd34Server)
        let more = "  tuning: {corruptionCheck: 1h, watchProgress: 5s, ioThreads: 2}\n  storage: {walDir: /srv/wal}\n"
        let inventory = try upstream(more).inventory
        let settings = ServerSettings(inventory, inventory.hosts[0], identity(inventory), HostFileRenderer.directories(inventory))
        // etcd parses all arguments before it prints its version.
        let read = Subprocess.run(binary, settings.commandLine + ["--version"])
        #expect(read.status == 0 && read.output.hasPrefix("etcd Version: \(version)"), "\(read.output)")
        #expect(Subprocess.run(binary, ["--log-format=json", "--version"]).status != 0)
        #expect(settings.entries.count > 25)
    }

    @Test func `the progress interval and the number of IO threads are rendered only when set`() throws {
        func file(_ more: String) throws -> String {
            let text = "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n" + more
            let inventory = try InventoryFile.parse(Array(text.utf8), "c.yaml").inventory
            return ServerSettings(inventory, inventory.hosts[0], identity(inventory), HostFileRenderer.directories(inventory))
                .configurationFile
        }
        #expect(try file("  tuning: {watchProgress: 5s}\n").contains("\nwatch-progress-notify-interval: 5000000000\n"))
        #expect(try !file("").contains("progress"))
        #expect(try file("  tuning: {ioThreads: 4}\n").contains("\nio-threads: 4\n"))
        #expect(try !file("").contains("io-threads"))
    }

    @Test func `the access log goes where the inventory specifies`() throws {
        func file(_ server: String) throws -> String {
            let text = "metadata: {name: main}\nspec:\n  server: {\(server)}\n  hosts: {kv1: 10.0.0.1}\n"
            let inventory = try InventoryFile.parse(Array(text.utf8), "c.yaml").inventory
            return ServerSettings(inventory, inventory.hosts[0], identity(inventory), HostFileRenderer.directories(inventory))
                .configurationFile
        }
        let log = try configuration(["--config-file=/c"], file: file("accessLog: all, accessLogPrefixes: '/a/,/b/'")).accessLog
        #expect(log.output == "/var/log/covey/main/access.log" && log.filter.reads && log.filter.writes)
        #expect(log.filter.prefixes == [Array("/a/".utf8), Array("/b/".utf8)])
        let journal = try configuration(["--config-file=/c"], file: file("accessLog: reads, accessLogTo: journal")).accessLog
        #expect(journal.output == "systemd/journal" && journal.filter.reads && !journal.filter.writes)
        #expect(try !file("engine: covey").contains("access"))
        #expect(try !file("engine: etcd, accessLog: all").contains("access"))
        #expect(throws: InventoryFile.Failure.self) { try file("accessLogTo: file") }
    }

    @Test func `upstream etcd gets the revocation lists under their Go field names`() throws {
        let inventory = try upstream().inventory
        let file = HostFileRenderer.all(inventory, inventory.hosts[0], identity(inventory), hasRevocations: true)[0].text
        #expect(file.contains("\nClientTLSInfo:\n  CRLFile: \"/etc/covey/main/revoked-clients.crl\"\n"))
        #expect(file.contains("\nPeerTLSInfo:\n  CRLFile: \"/etc/covey/main/revoked-peers.crl\"\n"))
        #expect(!file.contains("crl-file"))
    }

    @Test func `the unit runs upstream etcd without a watchdog`() throws {
        let inventory = try upstream().inventory
        let files = HostFileRenderer.all(inventory, inventory.hosts[0], identity(inventory))
        let dropIn = try #require(files.first { $0.path.hasSuffix(".conf") }?.text)
        #expect(
            dropIn.contains(
                "\nExecStart=\nExecStart=/usr/bin/etcd --config-file=/etc/covey/%i/server.yaml\nWatchdogSec=0\n"), "\(dropIn)")
        let bundled = try example("three-node")
        #expect(!HostFileRenderer.all(bundled, bundled.hosts[0], identity(bundled)).contains { $0.text.contains("ExecStart") })
    }

    /// etcd 3.7 has renamed some settings, and no longer reads the old names.
    @Test func `later etcd releases get their own setting names`() throws {
        let text = "metadata: {name: main}\nspec: {server: {engine: etcd}, tuning: {watchProgress: 5s}, hosts: {kv1: 10.0.0.1}}\n"
        let inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
        let directories = HostFileRenderer.directories(inventory)
        let early = ServerSettings(inventory, inventory.hosts[0], .existing(inventory), directories).configurationFile
        let late = ServerSettings(inventory, inventory.hosts[0], .existing(inventory), directories, names: .stable).configurationFile
        #expect(early.contains("experimental-watch-progress-notify-interval: 5000000000\n") && !early.contains("feature-gates"))
        #expect(late.contains("\nwatch-progress-notify-interval: 5000000000\n") && !late.contains("experimental"))
        #expect(late.contains("feature-gates: \"InitialCorruptCheck=true\"") && late.contains("tls-min-version: \"TLS1.2\""))
        #expect(!late.contains("ack-watermark-file") && !late.contains("expected-"), "those are Covey's")
    }

    @Test(arguments: [("none", "managed"), ("managed", "none"), ("none", "none")])
    func `a listener without TLS gets no certificates, and the server accepts that`(_ clients: String, _ peers: String) throws {
        let text =
            "metadata: {name: main}\nspec: {tls: {clientCA: {mode: \(clients)}, peerCA: {mode: \(peers)}}, hosts: {kv1: 10.0.0.1}}\n"
        let inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
        var directories = HostFileRenderer.directories(inventory)
        directories.revocations = "/etc/covey/main"
        let settings = ServerSettings(inventory, inventory.hosts[0], identity(inventory), directories)
        let read = try configuration(["--config-file=/c"], file: settings.configurationFile)
        #expect(read.clientTLS.requiresClientCertificate == (clients != "none"))
        #expect(read.peerTLS.requiresClientCertificate == (peers != "none"))
        let file = settings.configurationFile
        #expect(file.contains("listen-client-urls: \"\(clients == "none" ? "http" : "https")://10.0.0.1:2379\""))
        #expect(file.contains("initial-cluster: \"kv1=\(peers == "none" ? "http" : "https")://10.0.0.1:2380\""))
        #expect(file.contains("client-transport-security:") == (clients != "none"))
        #expect(file.contains("peer-transport-security:") == (peers != "none"))
    }

    @Test func `settings that upstream etcd lacks are reported`() throws {
        let warnings = try upstream("  tls: {minVersion: TLS1.3}\n  log: {format: console}\n").warnings.map { $0.line(file: "c.yaml") }
        #expect(warnings.count == 2 && warnings.allSatisfy { $0.contains("has no effect before etcd 3.6") }, "\(warnings)")
        #expect(try upstream().warnings.isEmpty)
    }

    @Test func `without a token, rendered files never bootstrap a cluster`() throws {
        let inventory = try example("three-node")
        let settings = ServerSettings(inventory, inventory.hosts[0], .existing(inventory), HostFileRenderer.directories(inventory))
        #expect(settings.configurationFile.contains("initial-cluster-state: \"existing\"\n"))
        #expect(!settings.configurationFile.contains("token"))
    }

    @Test func `values that would break a line of YAML are quoted`() throws {
        var settings = try ServerSettings(
            example("local"), example("local").hosts[0], .existing(example("local")), MemberPaths(data: "/a \"b\\c: #d", tls: "/t"))
        settings.entries.removeAll { $0.flag != "data-dir" && $0.flag != "name" }
        #expect(settings.configurationFile == "name: \"m1\"\ndata-dir: \"/a \\\"b\\\\c: #d\"\n")
    }

    @Test func `the units of the source tree are the rendered ones`() throws {
        for unit in UnitFiles.all { #expect(Golden.difference(ExternalTools.root + "/Units/" + unit.path, unit.text) == nil) }
        #expect(Golden.difference(ExternalTools.root + "/Units/catalog/covey.catalog", JournalMessage.catalog) == nil)
    }

    /// Hardening guides set `user.max_user_namespaces` to 0.
    @Test func `no unit needs a user namespace`() {
        #expect(UnitFiles.all.filter { $0.text.contains("PrivateUsers") }.map(\.path) == [])
    }

    @Test(
        .enabled(if: ExternalTools.required(systemdAnalyze), "needs systemd-analyze"),
        arguments: ["covey-server@.service", "covey-agent.service", "covey-health@.service", "covey-backup@.service"])
    func `systemd reports few complaints about the units`(_ name: String) throws {
        // The agent is root with three capabilities, because it starts units and changes the owners of files.
        let most = name == "covey-agent.service" ? 25 : 15
        let result = Subprocess.run(
            try #require(systemdAnalyze),
            ["security", "--offline=true", "--threshold=\(most)", "--no-pager", ExternalTools.root + "/Units/systemd/" + name])
        #expect(result.status == 0, "exposure above a tenth of \(most):\n\(result.output)")
    }
}

private let systemdAnalyze: String? =
    Subprocess.run("/usr/bin/systemd-analyze", ["--version"]).status == 0 ? "/usr/bin/systemd-analyze" : nil
