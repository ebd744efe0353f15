// One run of a command, or of an operation that an agent coordinates: the `Environment` of the production `Coordinator`. It can crash,
// pause, and lose messages at every call.

import Advice
import Agent
import AgentProtocol
import CoveyClient
import Digest
import Glibc
import Host
import IO
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

/// An operator's machine. All operators share one directory of CAs.
final class Workstation {
    let principal: Principal
    var file: InventoryDocument
    var record: VerifiedRecord?
    var lastMatchedVersion: String?
    /// The hosts that it cannot reach.
    var cutOff: Set<String> = []
    var clockOffset: Int64 = 0

    init(_ principal: Principal, _ file: InventoryDocument) { (self.principal, self.file) = (principal, file) }

    /// What the file means, as far as this machine knows.
    var resolvedFile: InventoryDocument { (try? record?.content.resolving(file)) ?? file }
    var inventory: Inventory { resolvedFile.inventory }
}

final class SimulatedProcess: AgentTransport, Runtime, OperatorConsole, @unchecked Sendable {
    private let world: World
    let principal: Principal
    /// Exactly one of these is set.
    private let machine: Workstation?
    private let agent: AgentProcess?

    /// After this many calls and file changes it crashes, or pauses for `pauseLength`.
    var callsUntilFault = Int.max
    /// The path of a method, before whose first call the same happens.
    var faultsAt: String?
    var pauseLength: Duration?
    /// Whether the operator accepts losses.
    var confirms = true
    private(set) var impact = Impact()
    private(set) var holdsLock = false
    /// Between the confirmation and the lock.
    private(set) var isOpening = false
    private(set) var hasCrashed = false
    /// What it has printed, apart from progress.
    private(set) var output = ""
    /// The value of `World.faultCount` at its last two detailed observations.
    private(set) var faultsAtObservation = (previous: 0, last: 0)
    private var observedAt: UInt64 = 0
    private var lastRecord: AgentPB.SignedRecord?
    private var pausedUntil: UInt64 = 0
    /// A dead process has no effects, and its clock races ahead so that it ends soon.
    private var deadTime: UInt64 = 0

    private var signatures: SimulatedSignatures { SimulatedSignatures(principal: principal, uid: world.uid, host: agent?.host) }
    private var isDead: Bool { hasCrashed || agent?.isAlive == false || world.hasEnded }

    init(_ world: World, _ machine: Workstation) { (self.world, principal, self.machine, agent) = (world, machine.principal, machine, nil) }

    init(of agent: AgentProcess) {
        (world, principal, machine, self.agent) = (agent.host.world, .agent(host: agent.host.name), nil, agent)
        guard world.pausesCalls, world.dice.oneIn(6) else { return }
        (callsUntilFault, pauseLength) = (5 + world.dice.below(80), .seconds(world.dice.below(90)))
    }

    func environment(_ files: any LocalFiles, certificates: (any CertificateIssuer)?) -> Environment {
        var environment = Environment(
            transport: self, runtime: self, console: self, signatures: signatures,
            files: files, certificates: certificates, owner: principal.description)
        environment.catchUpTimeout = .seconds(60)
        return environment
    }

    /// An operator's coordinator. A command that only observes needs no CAs.
    func coordinator(withCAs: Bool = true) throws -> Coordinator {
        guard let machine else { throw OperationError(text: "only operators run commands") }
        let files = WorkstationFiles(world: world, machine: machine) { [self] in isDead }
        guard withCAs else { return try Coordinator(machine.file, uid: world.uid, environment(files, certificates: nil)) }
        let disk = ProcessDisk(storage: world.operatorStorage) { [self] isChange throws(SystemError) in
            if isChange, pauseLength == nil { countTowardsFault("a file operation") }
            if isDead { throw SystemError("access", code: ESRCH) }
        }
        let cas = try ClusterCAs(world.stateDirectory(on: disk), machine.file.inventory, now: now)
        let issuer = LocalCertificateIssuer(cas, self) { [world] _, revoked, hosts in world.portsAccepting(revoked, on: hosts.map(\.name)) }
        return try Coordinator(machine.file, uid: world.uid, environment(files, certificates: issuer))
    }

    private func countTowardsFault(_ what: @autoclosure () -> String) {
        callsUntilFault -= 1
        if callsUntilFault == 0, world.injectsFaults { fail(before: what()) }
    }

    private func fail(before what: String) {
        world.trace("\(principal) \(pauseLength == nil ? "crashes" : "pauses") before \(what)")
        if let pauseLength {
            pausedUntil = world.scheduler.now + UInt64(pauseLength.components.seconds) * 1_000_000_000
        } else {
            hasCrashed = true
        }
    }

    private func waitWhilePaused() async {
        if world.scheduler.now < pausedUntil { await world.scheduler.sleep(.nanoseconds(pausedUntil - world.scheduler.now)) }
    }

    // MARK: AgentTransport

    /// Retries as `GRPCAgentTransport` does, so a step is repeated when its agent has crashed in it.
    func call<Request: WireMessage, Response: WireMessage>(
        _ agent: AgentAddress, _ method: MethodDescriptor, _ request: Request, seconds: Int, policy: CallPolicy
    ) async throws(OperationError) -> Response {
        if method.path == faultsAt { fail(before: faultsAt.take() ?? "") }
        // Faults are more likely at the calls that change something.
        if !World.isObservation(method) || world.dice.oneIn(8) { countTowardsFault("\(method.path) on \(agent.host)") }
        if (request as? AgentPB.ProbeMemberRequest)?.isDetailed == true, world.scheduler.now > observedAt {
            (faultsAtObservation, observedAt) = ((faultsAtObservation.last, world.faultCount), world.scheduler.now)
        }
        let (began, end) = (monotonic, monotonic + UInt64(seconds) * 1_000_000_000)
        while true {
            do throws(GRPCChannel.Failure) { return try await send(agent, method, request, until: end) } catch {
                let mayRetry =
                    switch error {
                    case .refused, .handshakeFailed, .notConnected:
                        (policy == .repeatable || policy == .once) && monotonic < began + 15_000_000_000
                    case .status(let status): status.code == .unavailable && policy == .repeatable
                    case .timeout: false
                    }
                guard mayRetry, monotonic + 1_000_000_000 < end else { throw GRPCAgentTransport.error(error, host: agent.host) }
                await self.sleep(.seconds(1))
            }
        }
    }

    private func send<Request: WireMessage, Response: WireMessage>(
        _ address: AgentAddress, _ method: MethodDescriptor, _ request: Request, until end: UInt64
    ) async throws(GRPCChannel.Failure) -> Response {
        func timeout() async -> GRPCChannel.Failure {
            await self.sleep(.nanoseconds(end - min(end, monotonic)))
            return .timeout
        }
        await waitWhilePaused()
        await self.sleep(.microseconds(200 + world.dice.below(3_000)))
        guard let host = reach(address), !world.losesMessage() else { throw await timeout() }
        guard host.isResponsive, let theirs = host.process?.identity else { throw .refused("connection refused") }
        guard let own = agent == nil ? world.operatorIdentity : agent?.identity else { throw .notConnected("there is no certificate") }
        if let failure = theirs.objection(to: own) ?? own.asClient.objection(to: theirs) { throw .handshakeFailed(failure) }

        if let record = request as? AgentPB.SignedRecord {
            lastRecord = record
            world.attribute(record, to: self)
        }
        var result: Result<Response, AgentError> = await host.world.deliver(method, request, to: host, address, from: signatures)
        if let liar = host.liar { result = liar.distort(try? result.get()).map(Result.success) ?? .failure(AgentError(.fenced, "a lie")) }
        if world.losesMessage() { throw await timeout() }
        await waitWhilePaused()
        do throws(AgentError) { return try result.get() } catch {
            throw .status(ClientError(code: .init(number: UInt32(error.status.code.rawValue)), message: error.message))
        }
    }

    private func reach(_ address: AgentAddress) -> SimulatedHost? {
        guard !isDead, let host = (world.hosts + world.foreignHosts).first(where: { $0.address == address.address }), host.isPoweredOn
        else { return nil }
        guard let own = agent?.host else { return machine?.cutOff.contains(address.host) == true ? nil : host }
        return own === host || !own.isPartitioned && !host.isPartitioned ? host : nil
    }

    func close() {}

    // MARK: Runtime

    var monotonic: UInt64 { world.scheduler.now + deadTime }
    var wall: UInt64 { UInt64(world.wall + (machine?.clockOffset ?? agent?.host.clockOffset ?? 0)) }
    var isInterrupted: Bool { isDead }
    func random() -> UInt64 { world.dice.next() }
    func deferSignals(_ isOn: Bool) {}

    func sleep(_ duration: Duration) async {
        if isDead { deadTime += 3_600_000_000_000 } else { await world.scheduler.sleep(duration) }
        await waitWhilePaused()
    }

    // MARK: OperatorConsole

    func log(_ host: String, _ text: String) {
        guard !isDead else { return }
        world.trace("\(principal): \(host) \(text)")
        guard text.hasPrefix("op "), let record = lastRecord.flatMap({ try? VerifiedRecord(stored: $0) }) else { return }
        (holdsLock, isOpening) = (true, false)
        world.lockWasTaken(record)
    }

    func show(_ text: String) {
        output += text
        if !text.isEmpty { world.trace(text) }
    }

    func show(_ plan: ChangePlan, _ inventory: Inventory) { show(plan.text(inventory)) }
    func noteCompletedChange() {}
    func runHook(_ event: Hooks.Event, _ context: HookContext) {}

    func confirm(_ impact: Impact) throws(OperationError) {
        guard impact.losses.isEmpty || confirms && principal.isOperator else { throw OperationError(.refused, text: "not confirmed") }
        (isOpening, self.impact) = (true, impact)
    }
}

private struct WorkstationFiles: LocalFiles, @unchecked Sendable {
    let world: World
    let machine: Workstation
    let isDead: () -> Bool

    var inventoryPath: String { Remedy.defaultFile }
    func knownRecord() -> VerifiedRecord? { machine.record }
    func remember(_ record: VerifiedRecord) { if !isDead() { machine.record = record } }

    func lastMatchedVersion() -> String? { machine.lastMatchedVersion }
    func rememberMatch(with version: String) { if !isDead() { machine.lastMatchedVersion = version } }
    func release(_ inventory: Inventory, mayRun: Bool) -> LocalRelease? { inventory.artifact.file.flatMap(world.release) }

    /// The chunks are small, so that an upload has several.
    func readChunk(_ path: String, at offset: UInt64) -> [UInt8] {
        Array((world.operatorStorage.inode(path)?.bytes ?? []).dropFirst(Int(clamping: offset)).prefix(6))
    }

    func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError) {
        guard !isDead(), machine.file == old else { throw OperationError(text: "the file has changed") }
        if new.text.isPoisoned { world.violation("a host's hook was written into the operator's inventory") }
        machine.file = new
    }
}

extension World {
    /// A binary on the operators' machines, whose path ends with its version.
    func release(at path: String) -> LocalRelease? {
        guard let binary = operatorStorage.inode(path)?.bytes else { return nil }
        let manifest = ArtifactManifest(
            engine: "covey", version: String(path.split(separator: "-").last ?? ""), platform: BinaryInfo.platform,
            size: UInt64(binary.count), sha256: Hexadecimal.encode(SHA256Digest.hash(binary)))
        return LocalRelease(path: path, manifest: manifest, manifestText: manifest.bytes, signature: [])
    }

    /// What `covey operator add` leaves on the machine with the CAs. The next operation records it.
    func grant(_ name: String) throws -> AgentPB.IssuedCertificate {
        let entry = AgentPB.IssuedCertificate(
            ca: "agent", serial: SimulatedSignatures.serial(of: .operator(name)), owner: "operator \(name)",
            notAfter: Self.epoch + 3_650 * 86_400, hasCaKeys: true)
        try clusterCAs().issuedIndex.add([entry], now: Self.epoch)
        return entry
    }
}
