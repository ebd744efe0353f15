// A host with real files, a supervisor that only records its calls, and helpers that play the coordinator.

import AgentProtocol
import Crypto
import Digest
import Formats
import HTTP1
import IO
import Linux
import Operations
import Primitives
import TestSupport
import Testing
import Transport

@testable import Agent
@testable import Host
@testable import Inventory
@testable import Rules

/// A signature is the signer's name and the message's digest.
struct UnkeyedSignatures: SignatureScheme {
    var principal = Principal.operator("")

    func sign(_ message: [UInt8]) -> AgentPB.Signature {
        .init(certificate: Array(principal.description.utf8), value: SHA256Digest.hash(message))
    }

    func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> Signer? {
        guard signature.value == SHA256Digest.hash(message) else { return nil }
        return Principal(commonName: String(decoding: signature.certificate, as: UTF8.self)).map { Signer($0, serial: "01") }
    }
}

let testUID = "3f2b8c1e5a474d099b6e7c1d2e8f4a50"
let threeVoters = "metadata: {name: main}\nspec:\n  hosts:\n    kv1: 10.0.0.1\n    kv2: 10.0.0.2\n    kv3: 10.0.0.3\n"

func testHostRecord(_ number: Int = 1, uid: String = testUID) -> HostRecord {
    HostRecord(name: "kv\(number)", address: "10.0.0.\(number)", port: 2378, cluster: "main", uid: uid)
}

/// Nil if `body` succeeds.
func failure(of body: () throws -> some Any) -> AgentError? {
    do {
        _ = try body()
        return nil
    } catch { return error as? AgentError ?? AgentError(.failed, "\(error)") }
}

extension Ledger {
    /// Cluster c1 with the members a1, a2 and so on.
    static func active(_ text: String = threeVoters) throws -> Ledger {
        var ledger = Ledger.pending(try InventoryDocument(parsing: text).inventory, token: "main-1")
        (ledger.state, ledger.clusterID) = (.active, hex16(0xc1))
        for index in ledger.members.indices {
            (ledger.members[index].wasStarted, ledger.members[index].id) = (true, hex16(0xa1 + UInt64(index)))
        }
        return ledger
    }

    static func bootstrapping() throws -> Ledger { .pending(try InventoryDocument(parsing: threeVoters).inventory, token: "main-1") }
}

/// The real runtime, with the wall clock of a test.
private struct TestRuntime: HostRuntime, @unchecked Sendable {
    private let system = SystemRuntime(InterruptHandler())
    /// Seconds since 1970.
    let time: () -> Int64

    var wall: UInt64 { UInt64(time()) * 1_000_000_000 }
    var monotonic: UInt64 { system.monotonic }
    var isInterrupted: Bool { false }
    var isClockSynchronized: Bool { system.isClockSynchronized }
    func sleep(_ duration: Duration) async { Issue.record("a host has waited") }
    func random() -> UInt64 { system.random() }
    func deferSignals(_ isOn: Bool) {}
    func offload<Value: Sendable>(_ work: @escaping @Sendable () -> Value) async -> Value { await system.offload(work) }
    func offload<Value: Sendable>(for limit: Duration, _ work: @escaping @Sendable () -> Value) async -> Value? {
        await system.offload(for: limit, work)
    }
    func makeExecutor(name: String) -> any SerialExecutor { system.makeExecutor(name: name) }
    func crashPoint(_ point: String) {}
    func terminate() { Issue.record("the agent has exited") }
}

/// The real network, unless a test decides which certificate the ports present.
final class TestNetwork: HostNetwork, @unchecked Sendable {
    private let system = LinuxNetwork()
    var presented: (() throws(PKIError) -> Certificate)?

    func handshake(_ probe: HandshakeProbe, _ address: String, _ port: Int, name: String) throws(HandshakeProbe.Failure)
        -> HandshakeProbe.PeerInfo
    {
        guard let presented else { return try system.handshake(probe, address, port, name: name) }
        do throws(PKIError) { return .init(certificate: try presented(), acceptedCAs: []) } catch { throw .init(description: "\(error)") }
    }

    func routeProblem(to address: String, _ port: Int) -> HandshakeProbe.Failure? { system.routeProblem(to: address, port) }
    func resolutionNote(_ address: String) -> String { system.resolutionNote(address) }
    func checkCanListen(_ address: String, _ port: Int) throws(SystemError) { try system.checkCanListen(address, port) }

    func member(_ host: Inventory.Host, at address: String, _ credentials: TLSCredentials, login: (user: String, password: String)?)
        -> any MemberAPI
    {
        system.member(host, at: address, credentials, login: login)
    }
}

extension HostEnvironment {
    static func testing(time: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }) -> HostEnvironment {
        var environment = linux(usesSystemd: false)
        (environment.runtime, environment.network) = (TestRuntime(time: time), TestNetwork())
        return environment
    }
}

extension ManagedHost {
    static func make(
        _ root: String, _ backend: RecordingBackend = RecordingBackend(), number: Int = 1,
        time: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }
    ) -> ManagedHost {
        let machine = Machine(AgentPaths(root: root), testHostRecord(number), backend, .testing(time: time))
        machine.inventoryFile = InventoryWatcher(path: root + "/inventory.yaml", of: machine.host, on: machine.disk)
        return ManagedHost(machine, signatures: UnkeyedSignatures(principal: .agent(host: machine.name)))
    }

    var paths: ClusterPaths { machine.paths }

    var header: AgentPB.StepHeader {
        .init(cluster: "main", operation: machine.knownRecord?.operation?.id ?? "", ballot: machine.knownRecord?.ballot)
    }

    /// The next record, signed by an operator.
    func next(_ change: (inout ClusterRecord) throws -> Void) throws -> AgentPB.SignedRecord {
        let head = try acceptor.record()
        var record = try head?.content ?? ClusterRecord(uid: testUID, inventory: InventoryDocument(parsing: threeVoters))
        (record.sequence, record.parent) = (record.sequence + 1, head?.digest ?? [])
        try change(&record)
        return try VerifiedRecord(signing: record, with: UnkeyedSignatures()).signed
    }

    func commit(_ change: (inout ClusterRecord) throws -> Void) throws {
        try #require(try accept(next(change)).refusal == "")
    }

    /// Opens an operation in the next epoch, and takes over any open one.
    func begin(_ text: String = threeVoters, membership: Ledger? = nil, losses: [Loss] = [], by coordinator: String = "operator") throws {
        try commit { record in
            record.ballot = AgentPB.Ballot(epoch: record.ballot.epoch + 1, coordinator: coordinator)
            record.operation = AgentPB.Operation(
                id: "a", kind: "apply", epoch: record.ballot.epoch, state: "open", losses: losses.map(\.key))
            (record.target, record.membership) = (try InventoryDocument(parsing: text), membership ?? record.membership)
        }
    }

    func end() throws { try commit { ($0.operation!.state, $0.inventory) = ("done", $0.target) } }

    @discardableResult
    func step<Step: SynchronousStep>(_ type: Step.Type, _ request: Step.Request, by caller: String = "operator") throws -> Step.Response {
        try runStep(type, request, by: try #require(Principal(commonName: caller)))
    }

    /// `text` replaces the operation's inventory.
    @discardableResult func render(_ text: String? = nil, by caller: String = "operator") throws -> AgentPB.StepResponse {
        if let text { try commit { $0.target = try InventoryDocument(parsing: text) } }
        return try step(RenderFilesStep.self, .init(header: header), by: caller)
    }

    @discardableResult func control(_ actions: [AgentPB.ControlRequest.Action], by caller: String = "operator") throws
        -> AgentPB.StepResponse
    {
        try step(ControlServerStep.self, .init(header: header, actions: actions), by: caller)
    }

    /// Writes the head of the write-ahead log that this member would leave behind.
    func putLog(member: UInt64, cluster: UInt64 = 0xc1, in directory: String? = nil) throws {
        var (encoder, head) = (WALEncoder(), [UInt8]())
        WALEncoder.appendChecksum(0, to: &head)
        encoder.append(WALMemberIdentity(member: MemberID(member), cluster: ClusterID(cluster)), to: &head)
        let directory = directory ?? paths.data(nil) + "/member/wal"
        try FileSystem.makeDirectories(directory)
        try FileSystem.write(
            head + [UInt8](repeating: 0, count: 5000), to: "\(directory)/\(WALSegmentName(sequence: 0, firstIndex: 0))", mode: 0o600)
    }
}
