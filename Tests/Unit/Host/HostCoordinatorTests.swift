// A host lets another host's agent do only what the inventory file on this very host asks for.

import AgentProtocol
import Glibc
import Linux
import Rules
import TestSupport
import Testing

@testable import Agent
@testable import Host

@Suite struct HostCoordinatorTests {
    private static func text(_ generation: Int, _ quota: String = "1GiB", hosts: Int = 3) -> String {
        var text = "metadata: {name: main, generation: \(generation)}\nspec:\n  storage: {quota: \(quota)}\n  hosts:\n"
        for number in 1...hosts { text += "    kv\(number): 10.0.0.\(number)\n" }
        return text
    }

    private let directory = temporaryDirectory("coordinator")
    private let backend = RecordingBackend()
    private let host: ManagedHost

    init() throws {
        host = ManagedHost.make(directory, backend)
    }

    private func place(_ text: String, mode: UInt32 = 0o644) throws {
        try FileSystem.write(Array(text.utf8), to: directory + "/inventory.yaml", mode: mode)
    }

    /// Puts the file on the host, and lets kv2's agent coordinate an operation for it.
    private func begin(_ text: String) throws {
        try place(text)
        try host.begin(text, membership: .active(text), by: "agent:kv2")
    }

    /// Returns nil if the step was allowed.
    private func refusal(_ body: () throws -> some Any) -> AgentError.Kind? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? AgentError)?.kind }
    }

    @Test func `a step is refused once the local inventory has changed, or is writable by others`() throws {
        try begin(Self.text(1))
        try place(Self.text(2, "2GiB"))
        #expect(refusal { try host.render(by: "agent:kv2") } == .denied)
        try place(Self.text(1), mode: 0o666)
        #expect(refusal { try host.render(by: "agent:kv2") } == .denied)
        try place("# the same\n" + Self.text(1))
        #expect(try host.render(by: "agent:kv2").isChanged)
        #expect(refusal { try host.render(by: "agent:kv3") } == .denied, "it is kv2's operation")
    }

    @Test func `a file for another cluster is a problem, and one without a UID is not`() throws {
        for (metadata, isValid) in [
            ("name: main", true), ("name: main, uid: \(testUID)", true), ("name: other", false),
            ("name: main, uid: 1\(testUID.dropFirst())", false),
        ] {
            try place(Self.text(1).replacing("name: main", with: metadata))
            let problem = try #require(try host.observe().file).problem
            #expect(isValid ? problem.isEmpty : problem.contains("this host belongs to main"), "\(problem)")
        }
    }

    @Test func `an agent cannot quarantine data or stop servers`() throws {
        try begin(Self.text(1))
        #expect(refusal { try host.step(QuarantineDataStep.self, .init(header: host.header, label: "x"), by: "agent:kv2") } == .denied)
        for action in [AgentPB.ControlRequest.Action.stop, .disable, .mask] {
            #expect(refusal { try host.control([action], by: "agent:kv2") } == .denied)
        }
        #expect(try host.control([.unmask, .enable], by: "agent:kv2").isChanged && backend.calls == ["unmask", "enable"])
    }

    @Test func `a running server needs a restart only when its settings have changed`() throws {
        func needsRestart(after text: String) throws -> Bool {
            try begin(text)
            #expect(try host.render(by: "agent:kv2").isChanged)
            return try host.observe().needsRestart
        }
        backend.process = 77
        #expect(try !needsRestart(after: Self.text(1)))
        #expect(try !host.control([.restart], by: "agent:kv2").isChanged && backend.calls.isEmpty)
        #expect(try !needsRestart(after: Self.text(1, hosts: 5)), "a running server knows the members")
        #expect(try needsRestart(after: Self.text(2, "2GiB", hosts: 5)))
        backend.process = 78
        #expect(try !host.observe().needsRestart)
    }

    @Test func `an agent cannot install an uploaded binary`() throws {
        try begin(Self.text(1))
        var request = AgentPB.InstallReleaseRequest(header: host.header, sha256: String(repeating: "a", count: 64))
        #expect(refusal { try host.step(InstallReleaseStep.self, request, by: "agent:kv2") } == .denied)
        try host.begin()
        request.header = host.header
        #expect(refusal { try host.step(InstallReleaseStep.self, request) } == .refused, "an operator may, once it was sent")
    }

    /// Installs a binary that reports its version. Each call uses a new path with the same content.
    private func package(_ version: String) throws -> InstalledRelease {
        let path = "\(directory)/package-\(version)"
        try FileSystem.write(Array("#!/bin/sh\necho 'covey \(version) (etcd API 3.6.0)'\n".utf8), to: path, mode: 0o755)
        return try host.memberRelease.releases.install(package: path, now: 1) { _ in }
    }

    @Test func `agents may activate only the packaged binary, operators any installed release, and a restart is then needed`() throws {
        let text = Self.text(1)
        try begin(text)
        let (old, new) = (try package("1.2.3"), try package("1.2.4"))
        host.machine.packagedBinary = "\(directory)/package-1.2.4"
        func activate(_ release: String, by caller: String = "agent:kv2") throws -> AgentPB.StepResponse {
            try host.step(ActivateReleaseStep.self, AgentPB.ActivateReleaseRequest(header: host.header, release: release), by: caller)
        }
        var unit = AgentPB.UnitState(active: "active", mainProcess: getpid())
        #expect(!host.memberRelease.needsRestartForRelease(unit), "neither is in a slot")
        #expect(refusal { try activate(old.name) } == .denied, "not the package's")
        #expect(refusal { try activate("nowhere") } == .denied)
        #expect(refusal { try activate("") } == .denied, "nor back to what is in no slot")
        #expect(host.memberRelease.activeRelease() == nil)
        #expect(try activate(new.name).isChanged && host.memberRelease.activeRelease() == new.name)
        #expect(host.memberRelease.needsRestartForRelease(unit), "what runs is not what is started next")
        unit.mainProcess = 0
        #expect(!host.memberRelease.needsRestartForRelease(unit), "what is started now runs it")
        #expect(try !activate(new.name).isChanged)
        try host.begin(text)
        #expect(try activate(old.name, by: "operator").isChanged)
        #expect(refusal { try activate("nowhere", by: "operator") } == .refused)
        #expect(host.machine.linkTarget(host.paths.previousBinaryLink) == host.memberRelease.releases.path(new))
    }

    @Test func `an agent activates system etcd or an uploaded binary only if the inventory specifies it`() throws {
        let installed = Self.text(1) + "  server: {engine: etcd}\n"
        try begin(installed)
        let release = try package("1.2.3")
        func activate(_ release: String) throws -> AgentPB.StepResponse {
            try host.step(ActivateReleaseStep.self, AgentPB.ActivateReleaseRequest(header: host.header, release: release), by: "agent:kv2")
        }
        #expect(refusal { try activate(release.name) } == .denied)
        #expect(try !activate("").isChanged)
        try host.end()
        let named = Self.text(2) + "  server: {artifact: {file: /srv/covey, allowUnsigned: true}}\n"
        try begin(named)
        #expect(refusal { try activate(release.name) } == .denied, "the package's was not sent")
        #expect(refusal { try activate("") } == .denied)
    }

    @Test func `the inventory is reloaded when it changes, and errors include their location`() throws {
        var file = InventoryWatcher(path: directory + "/inventory.yaml", of: testHostRecord(), on: LinuxDisk())
        var isAnother = file.reloadIfChanged()
        #expect(!isAnother && file.document == nil)
        try place(Self.text(1))
        isAnother = file.reloadIfChanged()
        #expect(isAnother && file.document?.inventory.generation == 1)
        isAnother = file.reloadIfChanged()
        #expect(!isAnother, "nothing has changed")
        try place(Self.text(1).replacing("quota", with: "quotas"))
        isAnother = file.reloadIfChanged()
        guard case .broken(let lines) = file.state, isAnother else {
            Issue.record("it is broken")
            return
        }
        #expect(lines.count == 1 && lines[0].hasPrefix(directory + "/inventory.yaml:3:13: error:"), "\(lines)")
        unlink(directory + "/inventory.yaml")
        isAnother = file.reloadIfChanged()
        #expect(isAnother && file.document == nil)
    }
}
