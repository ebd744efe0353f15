// The common sequence of every step on a host, tested with steps that exist only here.

import AgentProtocol
import IO
import JSON
import Linux
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

/// The steps here write the request's label into a file of the cluster's records.
private typealias Remember = AgentPB.QuarantineRequest

private func file(_ host: ManagedHost) -> String { host.paths.records + "/word" }
private func read(_ host: ManagedHost) -> String {
    (try? FileSystem.read(file(host))).map { String(decoding: $0, as: UTF8.self) } ?? ""
}

private struct RememberStep: SynchronousStep {
    static let method = RPC.Agent.quarantine
    static func name(_ request: Remember) -> String { "remember" }

    private let request: AuthorizedRequest<Remember>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<Remember>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    func alreadyDone() -> String? { read(host) == request.label ? "known" : nil }
    func act() throws(AgentError) -> String {
        try host.machine.perform { () throws(SystemError) in
            try FileSystem.write(Array(request.label.utf8), to: file(host), mode: 0o600)
        }
        return "learnt \(request.label)"
    }
    func verify() throws(AgentError) {
        guard read(host) != "lost" else { throw AgentError(.failed, "it does not stay there") }
    }
}

/// Holds a long step's work until the test opens it.
private final class LongStepGate: Sendable {
    static let shared = LongStepGate()
    let arrival = AsyncStream.makeStream(of: Void.self)
    let opening = AsyncStream.makeStream(of: Void.self)

    func pass() async {
        arrival.continuation.finish()
        for await _ in opening.stream {}
    }
}

/// The same as a long-running step, which runs off the host's thread.
private struct LongRememberStep: LongRunningStep {
    static let method = RPC.Agent.quarantine
    static func name(_ request: Remember) -> String { "remember" }

    private let request: AuthorizedRequest<Remember>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<Remember>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    func alreadyDone() -> String? { read(host) == request.label ? "known" : nil }
    func begin() -> String { request.label }
    static func work(_ plan: String, _ runtime: any HostRuntime) async throws(AgentError) -> [UInt8] {
        if plan == "slow" { await LongStepGate.shared.pass() }
        if plan == "nothing" { throw AgentError(.unavailable, "there is nothing to learn") }
        return Array(plan.utf8)
    }
    func finish(_ product: [UInt8]) throws(AgentError) -> String {
        try host.machine.perform { () throws(SystemError) in try FileSystem.write(product, to: file(host), mode: 0o600) }
        return "learnt"
    }
}

@Suite struct HostStepTests {
    private let host: ManagedHost
    private var header: AgentPB.StepHeader { host.header }

    init() throws {
        host = ManagedHost.make(temporaryDirectory("step"), RecordingBackend())
    }

    private func remember(_ word: String, by caller: String = "operator") throws -> AgentPB.StepResponse {
        try host.step(RememberStep.self, Remember(header: header, label: word), by: caller)
    }

    private var phases: [String] {
        host.log.recentRecords().filter { $0["step"]?.string == "remember" && $0["epoch"] != nil }.compactMap { $0["phase"]?.string }
    }

    @Test func `a step is recorded, checked, executed once and verified`() throws {
        try host.begin()
        let first = try remember("salt")
        #expect(first.isChanged && first.evidence == "learnt salt")
        #expect(phases == ["intent", "done"])
        let second = try remember("salt")
        #expect(!second.isChanged && second.evidence == "known")
        #expect(throws: AgentError(.failed, "it does not stay there")) { try remember("lost") }
        #expect(phases.last == "failed")
    }

    @Test func `unauthorized callers and callers without the lock cannot run steps`() throws {
        #expect(throws: AgentError.self, "there is no operation") { try remember("salt") }
        try host.begin()
        #expect(failure { try remember("salt", by: "agent:kv2") }?.kind == .denied)
        let old = Remember(header: header, label: "salt")
        try host.begin()
        #expect(failure { try host.step(RememberStep.self, old) }?.kind == .fenced)
        #expect(read(host).isEmpty)
    }

    @Test func `an invalid request is rejected before its step begins`() throws {
        try host.begin()
        let escaping = ClusterRebuildSpec(host: "kv1", token: "main-2", backup: .init(sha256: "../../etc/passwd"))
        let before = host.log.recentRecords().count
        #expect(failure { try host.step(ReceiveBackupStep.self, .init(header: header, spec: escaping)) }?.kind == .invalidRequest)
        #expect(failure { try host.step(ActivateStagedDataStep.self, .init(header: header)) }?.kind == .invalidRequest)
        #expect(
            failure { try host.step(UpdateTrustBundleStep.self, .init(header: header, role: "x", bundle: [1])) }?.kind == .invalidRequest)
        #expect(host.log.recentRecords().count == before)
    }

    @Test func `a long step does not block the host, and its result counts only while the lock is held`() async throws {
        try host.begin()
        let (root, header) = (host.paths.root, header)
        let agent = HostActor(.testing()) { .make(root) }
        @Sendable func remember(_ word: String) async throws -> AgentPB.StepResponse {
            try await agent.run(
                LongRememberStep.self, Remember(header: header, label: word), by: Caller(.operator(""), serial: "", address: ""))
        }
        #expect(try await remember("salt") == AgentPB.StepResponse(isChanged: true, evidence: "learnt"))
        #expect(try await remember("salt") == AgentPB.StepResponse(isChanged: false, evidence: "known"))
        await #expect(throws: AgentError(.unavailable, "there is nothing to learn")) { try await remember("nothing") }
        let slow = Task { try await remember("slow") }
        for await _ in LongStepGate.shared.arrival.stream {}
        await #expect(throws: AgentError(.unavailable, "kv1: remember is already in progress")) { try await remember("pepper") }
        try await agent.run { try $0.begin() }
        LongStepGate.shared.opening.continuation.finish()
        let error = await #expect(throws: AgentError.self) { try await slow.value }
        #expect(error?.kind == .fenced && read(host) == "salt" && phases.last == "failed")
    }

    @Test func `an operation's progress is available while it is open`() throws {
        func progress(_ number: Int64, _ waiting: String, of operation: String = "a") throws -> OperationStatus {
            var status = OperationStatus()
            (status.operation, status.number, status.waiting) = (operation, number, waiting)
            status.record(.init(name: "QUORUM", state: .waits, details: "there was an election 3 s ago"))
            status.record(.init(name: "QUORUM", state: .passed, details: String(repeating: "x", count: 9_000)))
            return status
        }
        func known() throws -> OperationStatus? { try host.observe().progress }

        #expect(throws: AgentError.self) { try host.updateProgress(try progress(1, "early"), from: .operator("")) }
        try host.begin()
        #expect(try known() == nil)
        try host.updateProgress(try progress(2, "kv4 has not caught up yet"), from: .operator(""))
        try host.updateProgress(try progress(1, "overtaken"), from: .operator(""))
        #expect(try known()?.waiting == "kv4 has not caught up yet")
        #expect(try known()?.checks.map(\.state) == [.passed] && known()?.checks.first?.details.count == 600)
        #expect(throws: AgentError.self) { try host.updateProgress(try progress(3, "", of: "b"), from: .operator("")) }
        #expect(throws: AgentError.self) { try host.updateProgress(try progress(3, "false"), from: .agent(host: "kv2")) }
        try host.end()
        #expect(try known() == nil)
    }
}
