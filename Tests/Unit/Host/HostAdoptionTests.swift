// A member that was set up without Covey: which files the agent writes for it, and how it moves to Covey's unit and back.

import AgentProtocol
import Glibc
import Inventory
import JSON
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct HostAdoptionTests {
    private static let text = """
        metadata: {name: main}
        spec:
          server: {engine: etcd, binary: /nowhere/etcd}
          storage: {dataDir: /var/lib/etcd/default}
          hosts:
            kv1: {address: 10.0.0.1, unit: etcd.service}
            kv2: {address: 10.0.0.2, unit: etcd.service}
            kv3: {address: 10.0.0.3, unit: etcd.service}

        """
    private static let walked = text.replacing("engine: etcd", with: "engine: covey")

    private let directory = temporaryDirectory("adopted")
    private let backend = RecordingBackend()
    private let host: ManagedHost
    private var header: AgentPB.StepHeader { host.header }
    private var configuration: String { directory + "/etc/covey/main/server.yaml" }
    private var units: AdoptedUnitRegistry { AdoptedUnitRegistry(host.paths.agent, on: LinuxDisk()) }

    init() throws {
        backend.name = "systemd"
        host = ManagedHost.make(directory, backend)
        try host.begin(Self.text, membership: .active(Self.text))
        try FileSystem.makeDirectories(directory + "/var/lib/etcd/default/member/wal")
        // Covey's own unit is not running. The agent observes etcd's unit once the files have been rendered.
        try render(Self.text)
        backend.process = 4711
    }

    private func render(_ text: String) throws {
        _ = try host.render(text)
    }

    @Test func `an adopted member gets records but no server configuration`() throws {
        #expect(try units.name("main") == "etcd.service")
        #expect(try !FileSystem.exists(configuration) && FileSystem.exists(directory + "/etc/covey/main/cluster.yaml"))
        #expect(!backend.calls.contains { ["start", "stop", "restart", "mask"].contains($0) }, "\(backend.calls)")
        let seen = try host.observe()
        #expect(seen.data?.state == .present && !seen.needsRestart)
        #expect(seen.differences.filter { $0.kind == .file && !$0.what.contains("client") } == [])
        // Its data belongs to the user its unit names, and not to the one our server runs as.
        host.machine.serverAccount = ServerAccount { (4711, 4711) }
        #expect(try host.observe().differences.filter { $0.what.contains("is not owned by the server's user") } == [])
    }

    @Test func `an inventory change cannot take over a running adopted member`() throws {
        let refusal = try #require(throws: AgentError.self) { try render(Self.walked) }
        #expect(
            refusal.message.contains("runs under the unit etcd.service") && refusal.message.contains("covey migrate"), "\(refusal.message)")
        #expect(try units.name("main") == "etcd.service" && !FileSystem.exists(configuration))
    }

    @Test func `a stopped adopted member can move to Covey's unit and back`() throws {
        backend.process = 0
        try render(Self.walked)
        #expect(try units.name("main") == nil && FileSystem.exists(configuration))
        let tmpfiles = directory + "/etc/tmpfiles.d/covey-main.conf"
        #expect(try FileSystem.exists(tmpfiles))
        try render(Self.text)
        #expect(try units.name("main") == "etcd.service")
        // A tmpfiles.d entry would change the data's owner to Covey's user at the next boot.
        #expect(try !FileSystem.exists(tmpfiles))
    }

    /// The package's upgrades close the directory to all but its owner.
    @Test(.enabled(if: geteuid() == 0, "needs root"), arguments: [false, true])
    func `the directory of Debian's package changes its owner with the data, unless it is shared`(_ isShared: Bool) throws {
        let (path, etcd, covey): (String, UInt32, UInt32) = (directory + "/var/lib/etcd", 4710, 4711)
        if isShared { try FileSystem.makeDirectories(path + "/events") }
        _ = try LinuxDisk().setOwnerRecursively(path, user: etcd, group: etcd)
        try LinuxDisk().setMode(directory, 0o755)
        try LinuxDisk().setMode(path, 0o700)
        host.machine.serverAccount = ServerAccount { (covey, covey) }
        #expect(try host.adoptedUnit.takeoverProblem()?.contains("Move /var/lib/etcd/events elsewhere") == (isShared ? true : nil))
        backend.process = 0
        try render(Self.walked)
        #expect(try FileSystem.status(path).user == (isShared ? etcd : covey))
        // As a tmpfiles.d rule does at boot.
        try LinuxDisk().setOwner(path, user: etcd, group: etcd)
        try LinuxDisk().setMode(path, 0o700)
        try host.adoptedUnit.keepPackageDirectory()
        #expect(try FileSystem.status(path).user == (isShared ? etcd : covey) && FileSystem.status(path).mode & 0o777 == 0o700)
        try render(Self.text)
        #expect(try FileSystem.status(path).user == etcd)
    }

    @Test func `the directory of Debian's package is not taken over if it is a link`() throws {
        try FileSystem.rename(directory + "/var/lib/etcd", to: directory + "/disk")
        try FileSystem.makeSymbolicLink(directory + "/var/lib/etcd", to: directory + "/disk")
        #expect(try host.adoptedUnit.takeoverProblem()?.contains("is a symbolic link") == true)
    }

    @Test(arguments: ["/var/lib/etcd/wal", "/var/lib/etcd/default/wal", "/srv/shared/wal"])
    func `no advice takes the parent of the log from an adopted etcd`(_ log: String) throws {
        for path in [log, "/srv/shared/other"] { try FileSystem.makeDirectories(directory + path) }
        let text = Self.text.replacing("storage: {", with: "storage: {walDir: \(log), ")
        try host.begin(text, membership: .active(text))
        try render(text)
        host.machine.serverAccount = ServerAccount { (4711, 4711) }
        let problem = try MemberFiles.problem(withParentOfLog: #require(host.machine.inventory), host.machine)
        #expect(problem?.contains("covey migrate --to covey") == (log.hasPrefix("/srv") ? true : nil), "\(problem ?? "")")
    }

    @Test func `the server must be able to read the key of its tokens`() throws {
        for path in [host.paths.localSettingsDirectory, directory + "/keys"] { try FileSystem.makeDirectories(path) }
        let setting = "auth-token: 'jwt,priv-key=/keys/jwt,sign-method=HS256'\n"
        try FileSystem.write(Array(setting.utf8), to: host.paths.localSettingsDirectory + "/own.yaml", mode: 0o644)
        host.machine.serverAccount = ServerAccount { (4711, 4711) }
        let keys = try LocalOverride.all(on: host.machine).flatMap(\.tokenKeyFiles)
        #expect(keys == ["/keys/jwt"])
        func obstacle() throws -> String? { try FilePermissionCheck(host.machine).obstacle(toReading: directory + keys[0]) }
        #expect(try obstacle() == "it does not exist")
        try FileSystem.write([1], to: directory + keys[0], mode: 0o600)
        try LinuxDisk().setMode(directory + "/keys", 0o700)
        #expect(try obstacle()?.hasPrefix("the user covey may not enter") == true)
        try LinuxDisk().setMode(directory + "/keys", 0o755)
        #expect(try obstacle() == "the user covey may not read it")
        try LinuxDisk().setMode(directory + keys[0], 0o644)
        #expect(try obstacle() == nil)
    }

    @Test func `the data directory beside the log is no obstacle to a rebuild`() throws {
        for name in ["data", "wal"] { try FileSystem.makeDirectories("\(directory)/srv/etcd/\(name)") }
        let text = Self.text.replacing("dataDir: /var/lib/etcd/default", with: "dataDir: /srv/etcd/data, walDir: /srv/etcd/wal")
        let inventory = try InventoryDocument(parsing: text, name: "cluster.yaml").inventory
        host.machine.serverAccount = ServerAccount { (4711, 4711) }
        #expect(try MemberFiles.problem(withParentOfLog: inventory, host.machine) == nil)
    }

    @Test func `a fenced unit gets an unsatisfiable start condition, which unfencing removes`() throws {
        let dropIn = directory + "/etc/systemd/system/etcd.service.d/50-covey.conf"
        try units.setFenced("etcd.service", "main", true)
        #expect(try units.isFenced("etcd.service"))
        #expect(String(decoding: try FileSystem.read(dropIn), as: UTF8.self).contains("\nConditionPathExists=/etc/covey/main/"))
        try units.setFenced("etcd.service", "main", false)
        #expect(try !units.isFenced("etcd.service") && !FileSystem.exists(directory + "/etc/systemd/system/etcd.service.d"))
    }

    @Test func `only a trusted process that owns the peer port is reported`() throws {
        func write(_ text: String, _ path: String, mode: UInt32 = 0o644) throws {
            try FileSystem.makeDirectories(FileSystem.parent(of: directory + path), mode: 0o755)
            try FileSystem.write(Array(text.utf8), to: directory + path, mode: mode)
            try FileSystem.setMode(directory + path, mode)
        }
        try FileSystem.setMode(directory, 0o755)
        try write("", "/bin/etcd", mode: 0o755)
        try write("", "/bin/writable", mode: 0o777)
        try write("", "/pki/public")
        try write("", "/pki/secret", mode: 0o600)
        try FileSystem.makeSymbolicLink(directory + "/pki/link", to: "secret")
        try write("0: 00000000:094C 00000000:0000 0A 0:0 0:0 0 0 0 77 1\n", "/proc/net/tcp")
        let system = "/system.slice/etcd.service"
        let user = "/user.slice/user@1000.service/etcd.service"
        for (pid, inode, group, binary) in [
            (1, 77, system, "etcd"), (2, 78, system, "etcd"), (3, 77, user, "etcd"), (4, 77, system, "writable"),
        ] {
            try write("etcd\0--name=p\(pid)\0", "/proc/\(pid)/cmdline")
            try write("", "/proc/\(pid)/environ")
            try write("0::\(group)\n", "/proc/\(pid)/cgroup")
            try write("PPid:\t1\nUid:\t4711\t4711\nGid:\t4711\t4711\n", "/proc/\(pid)/status")
            try FileSystem.makeDirectories(directory + "/proc/\(pid)/fd")
            try FileSystem.makeSymbolicLink(directory + "/proc/\(pid)/fd/3", to: "socket:[\(inode)]")
            try FileSystem.makeSymbolicLink(directory + "/proc/\(pid)/exe", to: "\(directory)/bin/\(binary)")
        }
        let command = HostAdoptionSubcommand(directories: host.paths.agent, executableOwner: try FileSystem.status(directory).user)
        let response = try command.inspect(JSONValue(parsing: #"{"peerPort": 2380}"#))
        #expect(response["processes"]?.array?.map { EtcdProcess($0)?.settings["name"] } == ["p1"])
        #expect(response["rejected"]?.array?.count == 2)

        func prepare(_ file: String) throws {
            try command.prepare(
                JSONValue(parsing: #"{"cluster":"main","peerPort":2380,"files":{"peer.key":"\#(file)"}}"#))
        }
        try prepare("/pki/public")
        for file in ["/pki/secret", "/pki/link", "/pki/../pki/public"] { #expect(throws: (any Error).self) { try prepare(file) } }
    }

    @Test func `a configuration file is parsed as etcd parses it`() throws {
        let text = "name: kv1\nlisten-client-urls: https://a:1\nclient-transport-security:\n  cert-file: /a\n  client-cert-auth: true\n"
        #expect(
            try HostAdoptionSubcommand.settings(Array(text.utf8)) == [
                "name": "kv1", "listen-client-urls": "https://a:1", "client-transport-security.cert-file": "/a",
                "client-transport-security.client-cert-auth": "true",
            ])
        let merged = "Client-Transport-Security: &tls\n  Client-Cert-Auth: true\npeer-transport-security:\n  <<: *tls\n"
        #expect(
            try HostAdoptionSubcommand.settings(Array(merged.utf8)) == [
                "client-transport-security.client-cert-auth": "true", "peer-transport-security.client-cert-auth": "true",
            ])
    }
}
