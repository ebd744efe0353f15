import AgentProtocol
import Crypto
import Glibc
import Linux
import Rules
import TestSupport
import Testing

@testable import Agent
@testable import Host

/// Changes that were made to a host by hand are found, shown and repaired, with a restart only where one is needed.
@Suite struct HostDriftTests {
    private static let text = "metadata: {name: main}\nspec:\n  hosts:\n    kv1: 10.0.0.1\n    kv2: 10.0.0.2\n    kv3: 10.0.0.3\n"

    private let directory = temporaryDirectory("drift")
    private let backend = RecordingBackend()
    private let host: ManagedHost
    private var header: AgentPB.StepHeader { host.header }
    private var configuration: String { directory + "/etc/covey/main/server.yaml" }
    private var dropIn: String { directory + "/etc/systemd/system/covey-server@main.service.d/50-inventory.conf" }

    /// A member that runs, with all its files.
    init() throws {
        backend.name = "systemd"
        host = ManagedHost.make(directory, backend)
        let certificate = try CertificateAuthority.create(name: "agent", now: host.machine.now, validitySeconds: 3_650 * 86_400).certificate
        for path in [host.paths.certificate, host.paths.ca] { try write(String(decoding: certificate.pem, as: UTF8.self), to: path) }
        try FileSystem.write(try PrivateKey.generate(.ed25519).pem, to: host.paths.key, mode: 0o600)
        try host.begin(Self.text, membership: .active())
        try FileSystem.makeDirectories(directory + "/var/lib/covey/main/member/wal")
        try render()
        backend.process = 4711
        #expect(try files() == [])
    }

    @discardableResult
    private func render(_ text: String = text) throws -> AgentPB.StepResponse {
        try host.render(text)
    }

    private func files(against text: String = "") throws -> [AgentPB.HostDifference] {
        try host.observe(against: text).differences.filter { $0.kind == .file }
    }

    private func read(_ path: String) throws -> String { String(decoding: try FileSystem.read(path), as: UTF8.self) }
    private func write(_ text: String, to path: String) throws {
        if let slash = path.lastIndex(of: "/") { try FileSystem.makeDirectories(String(path[..<slash])) }
        try FileSystem.write(Array(text.utf8), to: path, mode: 0o644)
    }

    @Test func `an edited file is diffed by setting and rewritten, without restarting a server that never read it`() throws {
        let good = try read(configuration)
        try write(
            good.split(separator: "\n").map { $0.hasPrefix("quota-") ? "quota-backend-bytes: 7" : $0 }.joined(separator: "\n"),
            to: configuration)
        let found = try files()
        #expect(found.map(\.what) == ["/etc/covey/main/server.yaml"])
        #expect(found.first?.lines == ["- quota-backend-bytes: 7", "+ quota-backend-bytes: 8589934592"], "\(found)")
        #expect(found.first?.sentence == "/etc/covey/main/server.yaml differs in: quota-backend-bytes")
        #expect(try !host.observe().needsRestart, "it began with what belongs there")
        #expect(try render().isChanged)
        #expect(try files() == [])
        #expect(try read(configuration) == good)
        #expect(try !host.observe().needsRestart)
    }

    @Test func `a server started with an edited file needs a restart after the file is repaired`() throws {
        try write(try read(dropIn) + "LimitCORE=infinity\n", to: dropIn)
        backend.process = 4712
        #expect(try files().first?.lines == ["- [Service] LimitCORE=infinity"])
        #expect(try host.observe().needsRestart)
        try render()
        #expect(try files() == [])
        #expect(try host.observe().needsRestart)
        backend.process = 4713
        #expect(try !host.observe().needsRestart)
    }

    @Test func `a missing file and an overriding unit are repaired without deleting anything`() throws {
        unlink(configuration)
        let units = directory + "/etc/systemd/system"
        try write("[Service]\nExecStart=/bin/true\n", to: units + "/covey-server@main.service")
        #expect(
            try files().map(\.what) == [
                "/etc/covey/main/server.yaml is missing",
                "/etc/systemd/system/covey-server@main.service overrides the packaged unit",
            ])
        backend.reloads = 0
        try render()
        #expect(try files() == [])
        #expect(backend.reloads == 1)
        #expect(try FileSystem.namesIfExists(in: units).contains { $0.hasPrefix("covey-server@main.service.set-aside-") })
    }

    @Test func `host-specific settings are kept, reported, and activated by apply`() throws {
        let place = directory + "/etc/covey/main/server.d/10-site.yaml"
        try write("log-level: debug\npeer-transport-security:\n  allowed-cn: \"a b\"\n", to: place)
        #expect(try files().first?.lines.prefix(2) == ["- log-level: \"info\"", "+ log-level: debug"])
        #expect(try host.observe().needsRestart)
        try render()
        let written = try read(configuration)
        #expect(
            written.contains("log-level: debug\n") && !written.contains("log-level: \"info\"")
                && written.contains("  allowed-cn: \"a b\"\n"))
        #expect(try files() == [])
        let own = try host.observe().localSettings
        #expect(own == ["/etc/covey/main/server.d/10-site.yaml (log-level, peer-transport-security.allowed-cn)"])

        for (wrong, expected) in [
            ("name: other\n", "10-site.yaml:1: name affects the member's identity"), ("a: b: c\n", "10-site.yaml:1: "),
            ("client-transport-security:\n  client-crl-file: /a\n", "would replace Covey's own revocation list"),
            ("Name: other\n", "name affects the member's identity"), ("<<:\n  name: other\n", "name affects the member's identity"),
            ("ClientTLSInfo:\n  CRLFile: /a\n", "would replace Covey's own"), ("client-cert-auth: false\n", "come from the inventory"),
            ("- x\n", "settings are written as NAME: VALUE"),
        ] {
            try write(wrong, to: place)
            let found = try files()
            try #require(found.count == 1, "\(found)")
            #expect(found[0].what.contains(expected) && !found[0].remedy.isEmpty, "\(found)")
            #expect(throws: AgentError.self) { try render() }
            #expect(try read(configuration) == written, "nothing was changed")
        }
        // A file that the server itself would reject.
        try write("no-such-setting: 1\n", to: place)
        host.machine.validateConfiguration = {
            String(decoding: $0, as: UTF8.self).contains("no-such") ? "there is no setting no-such-setting" : nil
        }
        #expect(throws: AgentError.self) { try render() }
        #expect(try read(configuration) == written)
    }

    @Test(.enabled(if: geteuid() == 0, "needs root"))
    func `wrong file permissions and ownership are detected and repaired`() throws {
        let data = directory + "/var/lib/covey/main/member"
        host.machine.serverAccount = ServerAccount { (4711, 4711) }
        try render()
        #expect(try files() == [])
        // Data restored by root with `cp -r`, and permissions restricted with `chmod -R`.
        try write("x", to: data + "/wal/0.wal")
        for path in [directory + "/etc/covey/main", configuration] { chmod(path, 0o700) }
        let found = try files().map(\.what)
        #expect(
            found == [
                "the server cannot read /etc/covey/main",
                "/var/lib/covey/main/member/wal/0.wal is not owned by the server's user",
            ], "\(found)")
        #expect(try render().isChanged)
        #expect(try files() == [])
        var status = stat()
        #expect(stat(data + "/wal/0.wal", &status) == 0 && status.st_uid == 4711)
    }

    @Test func `an unreadable file is a finding until it is repaired`() throws {
        let note = directory + "/var/lib/covey/main/member/damaged"
        try FileSystem.makeDirectories(note)
        let seen = try host.observe().problems
        #expect(seen.map(\.name) == ["file.unreadable"] && seen[0].evidence.contains(note), "\(seen)")
        try FileSystem.removeEmptyDirectory(note)
        #expect(try host.observe().problems == [])
    }

    @Test func `an unreadable record is reported, allows no step, and is repaired by the next one`() throws {
        let next = try host.next { _ in }
        for path in [host.paths.record, host.paths.recordCopy] { try write("damaged", to: path) }
        let again = ManagedHost.make(directory, backend)
        #expect(try again.observe().recordProblem.contains("cannot read the cluster record"))
        #expect(failure { try again.step(RenderFilesStep.self, .init(header: header)) }?.kind == .failed)
        let envelope = AgentPB.Envelope(clusterUid: testUID, host: "kv1")
        try again.admit(envelope, from: Caller(.agent(host: "kv2"), serial: "", address: ""), AcceptHandler.access)
        #expect(
            failure { try again.admit(envelope, from: Caller(.agent(host: "kv2"), serial: "", address: ""), PromiseHandler.access) } != nil)
        #expect(try again.accept(next).refusal.isEmpty && again.observe().recordProblem.isEmpty)
    }

    @Test func `data that is older than the acknowledged writes is reported`() throws {

        #expect(try host.observe().problems == [])
        try write("7\n", to: directory + "/var/lib/covey/main/member/fenced")
        let seen = try host.observe().problems
        #expect(seen.map(\.name) == ["data.old"] && seen[0].evidence.contains("catches up automatically"), "\(seen)")
    }

    @Test func `a missing key of the agent is reported`() throws {
        unlink(host.paths.key)
        #expect(try host.observe().problems.map(\.name) == ["agent.identity"])
    }

    @Test func `an edit that the member would not survive is more than drift, but a planned change is not`() throws {
        #expect(try files(against: Self.text + "  network: {client: 12379}\n").allSatisfy { !$0.lines.isEmpty })
        try write("", to: configuration)
        #expect(try files().contains { $0.lines.isEmpty && $0.what.hasPrefix("the member cannot start") })
    }

    @Test func `crashes are explained by the process that ended, and not by its successor`() throws {
        _ = try host.observe()
        backend.process = 0
        backend.restarts = 9
        backend.lastMessage = "invalid configuration"
        _ = try host.observe()
        backend.process = 4712
        backend.lastMessage = "elected leader"
        let crashes = try #require(try host.observe().problems.first { $0.name == "unit.restarts" })
        #expect(crashes.evidence.contains("invalid configuration"))
    }

    @Test func `the first failure of a server is reported until its successor is ready`() throws {
        backend.active = "activating"
        backend.process = 0
        backend.exitStatus = 1
        backend.lastMessage = "cannot write"
        #expect(try host.observe().unit?.failure == "exit 1: cannot write")

        backend.process = 4712
        backend.exitStatus = 0
        backend.isReady = false
        backend.lastMessage = "starting"
        #expect(try host.observe().unit?.failure == "exit 1: cannot write")

        backend.isReady = true
        #expect(try host.observe().unit?.failure == "")
    }

    @Test(arguments: [("rw,errors=remount-ro", false), ("ro", true), ("rw,abort,emergency_ro", true)])
    func `a read-only file system is found, whatever the sandbox has mounted`(options: String, isFound: Bool) throws {
        let device = ReadOnlyDiskCheck.name(of: try host.machine.disk.status(directory).device)
        try FileSystem.makeDirectories(directory + "/proc/self")
        try write("36 35 \(device) / /var ro,noatime shared:1 - ext4 /dev/sdb \(options)\n", to: directory + "/proc/self/mountinfo")
        #expect(try host.observe().problems.contains { $0.name == "disk.read-only" } == isFound)
    }

    @Test(arguments: [(35, false), (36, true)])
    func `a server is reported before it runs out of descriptors`(open: Int, isFound: Bool) throws {
        let process = "\(directory)/proc/\(try host.machine.unit().mainProcess)"
        for number in 0..<open { try FileSystem.makeDirectories("\(process)/fd/\(number)") }
        try write("Max processes   9   9   processes\nMax open files   60   524288   files\n", to: process + "/limits")
        try write("Name:\tcovey\nFDSize:\t64\n", to: process + "/status")
        #expect(try host.observe().problems.contains { $0.name == "unit.descriptors" } == isFound)
    }

    @Test func `a plan shows its changes in advance`() throws {
        let changed = Self.text + "  storage: {quota: 1GiB}\n"
        #expect(try files(against: changed).first?.lines == ["- quota-backend-bytes: 8589934592", "+ quota-backend-bytes: 1073741824"])
        #expect(try host.observe(against: changed).needsRestart)
        #expect(try files() == [])
    }

    @Test func `drift of the unit and the certificates is detected`() throws {
        let seen = try host.observe()
        let what = Set(seen.differences.map(\.what))
        #expect(what.contains("the server unit is not enabled, so it will not start at boot"))
        #expect(what.contains("certificate server: is missing"), "\(what)")
        backend.process = 0
        #expect(try host.observe().differences.map(\.what).contains("the server is stopped"))
    }

    @Test func `missing data under a running server is reported until it is back`() throws {
        let data = directory + "/var/lib/covey/main/member"
        #expect(try host.observe().problems == [])
        rename(data, data + ".away")
        let seen = try host.observe()
        #expect(seen.problems.map(\.name) == ["data.gone"] && seen.problems[0].evidence.contains("the server is still running"))
        rename(data + ".away", data)
        #expect(try host.observe().problems == [])
    }

    @Test func `quarantined data is reported as missing only after the operation has ended`() throws {
        let data = directory + "/var/lib/covey/main/member"
        backend.process = 0
        rename(data, data + ".removed")
        #expect(try host.observe().problems == [])
        try host.end()
        #expect(try host.observe().problems.map(\.name) == ["data.gone"])
    }

}
