// What one host can make another do. No host runs a binary only because another host's agent names it, and a version probe never runs as
// root.

import AgentProtocol
import Glibc
import IO
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct AgentProbeLimitsTests {
    private let directory = temporaryDirectory("acquaintance")
    private let host: ManagedHost

    init() throws {
        host = ManagedHost.make(directory, RecordingBackend())
    }

    private func place(_ hosts: String, _ server: String = "") throws {
        let text = "metadata: {name: main, generation: 1}\nspec:\n\(server)  hosts: {\(hosts)}\n"
        _ = try InventoryFile.parse(Array(text.utf8), "test")
        try FileSystem.write(Array(text.utf8), to: directory + "/inventory.yaml", mode: 0o644)
    }

    /// Creates a script that leaves a trace when it runs, and reports an etcd version.
    private func binary(_ name: String, _ more: String = "") throws -> String {
        let path = "\(directory)/\(name)"
        let text = "#!/bin/sh\n\(more)\necho 'etcd Version: 3.5.1'\n"
        try FileSystem.write(Array(text.utf8), to: path, mode: 0o755)
        return path
    }

    private func refusal(_ body: () throws -> some Any) -> AgentError.Kind? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? AgentError)?.kind }
    }

    private func describe(_ binary: String, by caller: String, data: String = "") throws -> AgentPB.DescribeResponse {
        let request = AgentPB.DescribeRequest(dataDirectory: data, binary: binary)
        try AgentProbeLimits(host.machine).check(request, by: try #require(Principal(commonName: caller)))
        return try host.checks.describe(request)
    }

    @Test func `an agent may only probe binaries that an inventory on this host names`() throws {
        let mark = directory + "/ran"
        let strange = try binary("strange", "touch \(mark)")
        let known = try binary("known")
        #expect(chmod(directory, 0o777) == 0, "whoever it runs as could leave its mark")
        #expect(refusal { try describe(strange, by: "agent:kv2") } == .denied, "there is no inventory yet")
        try place("kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3", "  server: {engine: etcd, binary: \(known)}\n")
        #expect(refusal { try describe(strange, by: "agent:kv2") } == .denied)
        #expect(try !FileSystem.exists(mark))
        #expect(try describe(known, by: "agent:kv2").engineVersion == "3.5.1")
        #expect(refusal { try describe("", by: "agent:kv2", data: "/etc") } == .denied, "a directory is not probed either")
        #expect(try describe(strange, by: "operator").engineVersion == "3.5.1" && FileSystem.exists(mark))
    }

    @Test func `an agent may only probe addresses that an inventory on this host names`() throws {
        try place("kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3")
        let (near, far) = (AgentPB.ProbeTarget(address: "10.0.0.2", port: 2380), AgentPB.ProbeTarget(address: "192.0.2.1", port: 22))
        #expect(refusal { try AgentProbeLimits(host.machine).check([near], by: .agent(host: "kv2")) } == nil)
        #expect(refusal { try AgentProbeLimits(host.machine).check([near, far], by: .agent(host: "kv2")) } == .denied)
    }

    @Test(.enabled(if: geteuid() == 0, "needs root"))
    func `a version probe runs unprivileged, with a clean environment and a timeout`() throws {
        let curious = try binary(
            "curious", "echo \"$(id -u) $(id -G) $(env | grep -vc '^PWD=\\|^_=\\|^SHLVL=') $(ls /sys/class/net | wc -l)\"")
        let response = try #require(BinarySandbox.child.firstLine(curious))
        let words = response.split(separator: " ")
        #expect(words.count >= 3 && words[0] != "0" && words[0] == words[1] && words[2] == "0", "\(response)")
        // The script never closes its output, and starts a child that holds the pipe open.
        let slow = try binary("slow", "sleep 1000 &\nsleep 1000")
        let result = try SandboxedProcess.run(slow, ["--version"], user: nil, seconds: 1)
        #expect(result.outcome == .killed(signal: SIGKILL) && result.output.isEmpty)
    }

    @Test func `a version probe waits for a binary that is still open for writing`() throws {
        let busy = try binary("busy", "echo ready")
        let writer = open(busy, O_WRONLY | O_CLOEXEC)
        try #require(writer >= 0)
        #expect(try SandboxedProcess.run(busy, [], user: nil, seconds: 1).outcome == .killed(signal: SIGKILL))
        close(writer)
        #expect(BinarySandbox.child.firstLine(busy) == "ready")
    }
}
