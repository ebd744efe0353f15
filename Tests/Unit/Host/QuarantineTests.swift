// Quarantined data: moving it, listing it, and using it as the source of a new timeline.

import AgentProtocol
import Formats
import Glibc
import Linux
import Primitives
import RecoveryModel
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct QuarantineTests {
    private let backend = RecordingBackend()
    private let host: ManagedHost

    init() { host = .make(temporaryDirectory("quarantine"), backend) }

    private func quarantine() throws -> AgentPB.StepResponse {
        try host.step(QuarantineDataStep.self, .init(header: host.header, label: "removed"))
    }

    @Test func `data is quarantined only as planned and while the server is stopped, and is then listed`() throws {
        try host.putLog(member: 0x77)
        try host.begin(membership: .active())
        #expect(failure { try quarantine() }?.kind == .refused)
        try host.begin(losses: [.quarantine(host: "kv1")])
        backend.active = "active"
        #expect(failure { try quarantine() }?.kind == .refused)
        backend.active = "inactive"
        let path = try quarantine().evidence
        #expect(try FileSystem.names(in: path) == ["manifest.json", "member"] && host.observe().data?.state == .absent)
        #expect(try !quarantine().isChanged)
        let entry = try #require(try Quarantine(host.machine).entries().first)
        #expect(entry.name == "\(entry.time)-removed" && entry.operation == "a" && entry.data?.memberId == 0x77 && entry.bytes > 0)
        #expect(try Quarantine(host.machine).open(entry.name, for: nil).data == path)
        for name in ["..", "../main", "1-other"] {
            #expect(failure { try Quarantine(host.machine).open(name, for: nil) }?.kind == .refused)
        }
    }

    @Test func `a separate log follows its data, even after a crash in between`() throws {
        let log = host.paths.root + "/wal/main"
        try host.begin(threeVoters + "  storage: {walDir: /wal/main}\n", membership: .active(), losses: [.quarantine(host: "kv1")])
        try FileSystem.makeDirectories(host.paths.data(nil) + "/member")
        try host.putLog(member: 0x77, in: log)
        #expect(try quarantine().isChanged)
        let name = try #require(try Quarantine(host.machine).entries().first).name
        let moved = try #require(try Quarantine(host.machine).open(name, for: nil).wal)
        try FileSystem.rename(moved, to: log)
        _ = try quarantine()
        #expect(try WALMemberIdentity(log: moved, on: LinuxDisk())?.member == MemberID(0x77) && FileSystem.names(in: log).isEmpty)
    }

    @Test func `entries are found after the inventory has lost their directories`() throws {
        let storage = "  storage: {dataDir: /srv/data, walDir: /wal/main}\n"
        try host.begin(threeVoters + storage, membership: .active(), losses: [.quarantine(host: "kv1")])
        try FileSystem.makeDirectories(host.paths.root + "/srv/data/member")
        try host.putLog(member: 0x77, in: host.paths.root + "/wal/main")
        let path = try quarantine().evidence
        try host.begin(membership: .active())
        let name = try #require(try Quarantine(host.machine).entries().first).name
        #expect(try Quarantine(host.machine).open(name, for: nil) == (path, host.paths.root + "/wal/main.quarantine-" + name))
    }

    @Test func `data is staged only if the plan ends the current timeline`() throws {
        let spec = ClusterRebuildSpec(
            host: "kv1", peerUrl: "https://10.0.0.1:2380", token: "main-2", memberId: 1, clusterId: 2, ended: "main-1",
            bump: 0, lost: [])
        func check() throws {
            try host.acceptor.authorizeStep(host.header, by: .operator(""), allowsAgents: false).checkMayStage(spec, on: "kv1")
        }
        try host.begin(membership: .active())
        #expect(failure(of: check)?.kind == .refused)
        try host.begin(losses: [.endTimeline(token: "main-1")])
        try check()
        let request = AgentPB.RebuildRequest(header: host.header, spec: spec)
        #expect(failure { try host.step(ActivateStagedDataStep.self, request) }?.message.contains("timeline main-2") == true)
    }
}
