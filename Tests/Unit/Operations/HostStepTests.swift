// The common sequence of every step on a host, tested with steps that exist only here.

import Crypto
import GRPC
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import Host

/// Writes a word into a file of the cluster's records.
private struct Remember: AgentCommand {
    static let name = "remember"
    var word: String

    init(_ word: String) { self.word = word }
    init?(_ json: JSONValue) {
        guard let word = json["word"]?.string else { return nil }
        self.word = word
    }
    var json: JSONValue { .object([.init("word", .string(word))]) }
}

private func file(_ host: HostState, _ cluster: String) -> String { host.directories.records(cluster) + "/word" }
private func read(_ host: HostState, _ cluster: String) -> String {
    (try? FileSystem.read(file(host, cluster))).map { String(decoding: $0, as: UTF8.self) } ?? ""
}

private struct RememberStep: JSONCommandStep, SynchronousStep {
    typealias Payload = Remember

    private let request: AuthorizedRequest<CommandRequest<Remember>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<Remember>>, _ host: HostState) { (self.request, self.host) = (request, host) }

    func alreadyDone() -> String? { read(host, request.cluster) == request.payload().word ? "known" : nil }
    func act() throws(GRPCStatus) -> String {
        try host.perform { () throws(SystemError) in
            try FileSystem.write(Array(request.payload().word.utf8), to: file(host, request.cluster), mode: 0o600)
        }
        return "learnt \(request.payload().word)"
    }
    func verify() throws(GRPCStatus) {
        guard read(host, request.cluster) != "lost" else { throw GRPCStatus(.dataLoss, "it does not stay there") }
    }
    var facts: JSONValue { .object([.init("length", .number(request.payload().word.count))]) }
}

/// The same as a long-running step, which runs off the host's thread.
private struct LongRememberStep: JSONCommandStep, LongRunningStep {
    typealias Payload = Remember

    private let request: AuthorizedRequest<CommandRequest<Remember>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<Remember>>, _ host: HostState) { (self.request, self.host) = (request, host) }

    func alreadyDone() -> String? { read(host, request.cluster) == request.payload().word ? "known" : nil }
    func begin() -> String { request.payload().word }
    static func work(_ plan: String) async throws(GRPCStatus) -> [UInt8] {
        if plan == "nothing" { throw GRPCStatus(.unavailable, "there is nothing to learn") }
        return Array(plan.utf8)
    }
    func finish(_ product: [UInt8]) throws(GRPCStatus) -> String {
        try host.perform { () throws(SystemError) in try FileSystem.write(product, to: file(host, request.cluster), mode: 0o600) }
        return "learnt"
    }
}

private enum RememberRequest: JSONCommandQuery {
    typealias Payload = Remember

    static func facts(
        _ request: Remember, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        try await agent.host(as: caller) { hostState in .bool(read(hostState, cluster) == request.word) }
    }
}

@Suite struct HostStepTests {
    private let hostState: HostState
    private let header = AgentPB.StepHeader(cluster: "main", operation: "a", epoch: 1)

    init() throws {
        hostState = HostState(
            AgentPaths(root: temporaryDirectory("step")), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), RecordingBackend())
    }

    private func claim(epoch: UInt64 = 1, takeOver: Bool = false) throws {
        let operation = AgentPB.Operation(id: "a", kind: "apply", epoch: epoch)
        #expect(try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation, takeOver: takeOver)).isGranted)
    }

    private func remember(_ word: String, by caller: String = "operator") throws(GRPCStatus) -> CommandResponse {
        try hostState.runStep(RememberStep.self, CommandRequest(Remember(word), header: header), by: caller)
    }

    private var phases: [String] {
        ((try? StepJournal.tail(hostState.directories.journal("main"), 10)) ?? []).compactMap { line in
            guard let json = try? JSONValue(parsing: line), json["step"]?.string == "remember" else { return nil }
            return json["phase"]?.string
        }
    }

    @Test func `a step is journaled, checked, executed once and verified`() throws {
        try claim()
        let first = try remember("salt")
        #expect(first.isChanged && first.evidence == "learnt salt" && first.facts["length"]?.int64 == 4)
        #expect(phases == ["intent", "done"])
        let second = try remember("salt")
        #expect(!second.isChanged && second.evidence == "known")
        #expect(throws: GRPCStatus(.dataLoss, "it does not stay there")) { try remember("lost") }
        #expect(phases.last == "failed")
    }

    @Test func `unauthorized callers and callers without the lock cannot run steps`() throws {
        #expect(throws: GRPCStatus.self, "nobody has claimed it") { try remember("salt") }
        try claim()
        do throws(GRPCStatus) {
            _ = try remember("salt", by: "agent:kv2")
            Issue.record("an agent had it done")
        } catch { #expect(error.code == .permissionDenied) }
        try claim(epoch: 2, takeOver: true)
        #expect(throws: GRPCStatus.self, "the claim is another's") { try remember("salt") }
        #expect(read(hostState, "main").isEmpty)
    }

    @Test func `a JSON command round-trips, and an invalid one is rejected`() throws {
        let sent = CommandRequest(Remember("salt"), header: header)
        #expect(try CommandRequest<Remember>(decoding: sent.encoded()) == sent)
        #expect(CommandRequest<Remember>.method.path == "/coveyagentpb.Commands/remember")
        let response = CommandResponse(isChanged: true, evidence: "x", facts: .object([.init("a", .number(1))]))
        #expect(try CommandResponse(decoding: response.encoded()) == response)
        try claim()
        var empty = CommandRequest<Remember>()
        empty.header = header
        #expect(throws: GRPCStatus.self) { try hostState.runStep(RememberStep.self, empty, by: "operator") }
        #expect(phases == [], "nothing was begun")
    }

    @Test func `a long step does not block the host thread, and its result counts only while the lock is held`() async throws {
        try claim()
        let service = AgentService(try EventLoop(), hostState)
        service.begin()
        let caller = AuditCaller(name: "operator", address: "10.0.0.9")
        let header = header
        func remember(_ word: String) async throws(GRPCStatus) -> CommandResponse {
            try await service.runLongStep(LongRememberStep.self, CommandRequest(Remember(word), header: header), by: caller)
        }
        #expect(try await remember("salt") == CommandResponse(isChanged: true, evidence: "learnt"))
        #expect(try await remember("salt") == CommandResponse(isChanged: false, evidence: "known"))
        await #expect(throws: GRPCStatus(.unavailable, "there is nothing to learn")) { try await remember("nothing") }
        #expect(try await remember("pepper").isChanged, "one that failed is not in the way of the next")
        let known = try await RememberRequest.respond(CommandRequest(Remember("pepper"), header: header), caller, service)
        #expect(known.facts == .bool(true))
        await #expect(throws: GRPCStatus.self) { try await RememberRequest.respond(CommandRequest(), caller, service) }
        let seen = await service.host {
            (phases: (try? StepJournal.tail($0.directories.journal("main"), 1)) ?? [], open: $0.cluster("main").longSteps)
        }
        #expect(seen.phases.first?.contains("\"phase\":\"done\"") == true && seen.open.isEmpty)
    }

    @Test func `an operation's progress is available while it is open`() throws {
        func progress(_ number: Int64, _ waiting: String, of operation: String = "a") throws -> OperationStatus {
            var status = OperationStatus()
            (status.operation, status.number, status.waiting) = (operation, number, waiting)
            status.record(.init("QUORUM", .waits, "there was an election 3 s ago"))
            status.record(.init("QUORUM", .passed, String(repeating: "x", count: 9_000)))
            return try #require(OperationStatus(status.json))
        }
        func known() throws -> OperationStatus? { try hostState.observe("main").operation?.parsedStatus }
        let hosted = hostState.cluster("main")
        #expect(throws: GRPCStatus.self) { try hosted.updateProgress(try progress(1, "early"), from: "operator") }
        try claim()
        #expect(try known() == nil)
        try hosted.updateProgress(try progress(2, "kv4 has not caught up yet"), from: "operator")
        try hosted.updateProgress(try progress(1, "overtaken"), from: "operator")
        #expect(try known()?.waiting == "kv4 has not caught up yet")
        #expect(try known()?.checks.map(\.state) == [.passed] && known()?.checks.first?.details.count == 500)
        #expect(throws: GRPCStatus.self) { try hosted.updateProgress(try progress(3, "", of: "b"), from: "operator") }
        #expect(throws: GRPCStatus.self) { try hosted.updateProgress(try progress(3, "false"), from: "agent:kv2") }
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header, state: "done"), by: "operator")
        #expect(try known() == nil)
    }
}
