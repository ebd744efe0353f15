// A member that was set up without Covey: which files the agent writes for it, and how it moves to Covey's unit and back.

import Crypto
import GRPC
import Inventory
import InventorySupport
import JSON
import Linux
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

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
    private let hostState: HostState
    private let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 1)
    private var configuration: String { directory + "/etc/covey/main/server.yaml" }
    private var units: AdoptedUnitRegistry { AdoptedUnitRegistry(directories: hostState.directories) }

    init() throws {
        backend.name = "systemd"
        hostState = HostState(AgentPaths(root: directory), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), backend)
        _ = try hostState.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: AgentPB.Operation(id: "a", kind: "adopt", epoch: 1)))
        var ledger = Ledger.pending(try inventory(Self.text), token: "main-1")
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        _ = try hostState.writeLedger(AgentPB.WriteLedgerRequest(header: header, ledger: ledger.json.text()))
        try FileSystem.makeDirectories(directory + "/var/lib/etcd/default/member/wal")
        // Covey's own unit is not running. The agent observes etcd's unit once the files have been rendered.
        try render(Self.text)
        backend.process = 4711
    }

    private func render(_ text: String) throws {
        _ = try hostState.render(AgentPB.RenderRequest(header: header, inventory: text, host: "kv1"))
    }

    @Test func `an adopted member gets records but no server configuration`() throws {
        #expect(try units.name("main") == "etcd.service")
        #expect(try !FileSystem.exists(configuration) && FileSystem.exists(directory + "/etc/covey/main/cluster.yaml"))
        #expect(!backend.calls.contains { ["start", "stop", "restart", "mask"].contains($0) }, "\(backend.calls)")
        let seen = try hostState.observe("main")
        #expect(seen.hasData && !seen.needsRestart)
        #expect(seen.differences.filter { $0.kind == .file && !$0.what.contains("client") } == [])
        // Its data belongs to the user its unit names, and not to the one our server runs as.
        hostState.serverOwner = (4711, 4711)
        #expect(try hostState.observe("main").differences.filter { $0.what.contains("is not owned by the server's user") } == [])
    }

    @Test func `an inventory change cannot take over a running adopted member`() throws {
        let refusal = try #require(throws: GRPCStatus.self) { try render(Self.walked) }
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

    @Test func `a fenced unit gets an unsatisfiable start condition, which unfencing removes`() throws {
        let dropIn = directory + "/etc/systemd/system/etcd.service.d/50-covey.conf"
        try units.setFenced("etcd.service", "main", true)
        #expect(try units.isFenced("etcd.service"))
        #expect(String(decoding: try FileSystem.read(dropIn), as: UTF8.self).contains("\nConditionPathExists=/etc/covey/main/"))
        try units.setFenced("etcd.service", "main", false)
        #expect(try !units.isFenced("etcd.service") && !FileSystem.exists(directory + "/etc/systemd/system/etcd.service.d"))
    }

    @Test func `a configuration file is parsed as etcd parses it`() throws {
        let text = "name: kv1\nlisten-client-urls: https://a:1\nclient-transport-security:\n  cert-file: /a\n  client-cert-auth: true\n"
        #expect(
            try HostAdoptionSubcommand.settings(Array(text.utf8)) == [
                "name": "kv1", "listen-client-urls": "https://a:1", "client-transport-security.cert-file": "/a",
                "client-transport-security.client-cert-auth": "true",
            ])
    }
}
