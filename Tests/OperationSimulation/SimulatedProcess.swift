// One run of a command, or of an agent's reconciler: the `Environment` that the production `Coordinator` runs in. It can crash, pause, and
// lose messages at every call.

import Advice
import AgentCore
import AgentProtocol
import Inventory
import Operations
import Planner
import Protobuf

/// An operator's machine, or the host of a reconciling agent.
final class Workstation {
    let principal: Principal
    var file: InventoryDocument
    var record: VerifiedRecord?
    /// The hosts that it cannot reach.
    var cutOff: Set<String> = []
    var clockOffset: Int64 = 0

    init(_ principal: Principal, _ file: InventoryDocument) { (self.principal, self.file) = (principal, file) }
}

final class SimulatedProcess: AgentTransport, Runtime, OperatorConsole, LocalFiles, CertificateIssuer, @unchecked Sendable {
    private let world: World
    let machine: Workstation
    /// After this many calls it crashes, or pauses for `pauseLength`.
    var callsUntilFault = Int.max
    var pauseLength: Duration?
    /// Whether the operator accepts losses.
    var confirms = true
    private(set) var impact = Impact()
    private(set) var holdsLock = false
    /// Between the confirmation and the lock.
    private(set) var isOpening = false
    /// The value of `World.faultCount` at its last two detailed observations.
    private(set) var faultsAtObservation = (previous: 0, last: 0)
    private var observedAt: UInt64 = 0
    var isKilled = { false }
    private var hasCrashed = false
    private var isDead: Bool { hasCrashed || isKilled() }
    private var pausedUntil: UInt64 = 0
    /// A dead process has no effects, and its clock races ahead so that it ends soon.
    private var deadTime: UInt64 = 0

    init(_ world: World, _ machine: Workstation) { (self.world, self.machine) = (world, machine) }

    func coordinator() throws(OperationError) -> Coordinator {
        var environment = Environment(
            transport: self, runtime: self, console: self,
            signatures: SimulatedSignatures(principal: machine.principal, uid: World.uid, defect: world.defect),
            files: self, certificates: machine.principal.isOperator ? self : nil, owner: machine.principal.description)
        environment.catchUpTimeout = .seconds(60)
        return try Coordinator(machine.file, uid: World.uid, environment)
    }

    // MARK: AgentTransport

    private func waitWhilePaused() async {
        if world.scheduler.now < pausedUntil { await world.scheduler.sleep(.nanoseconds(pausedUntil - world.scheduler.now)) }
    }

    func call<Request: WireMessage, Response: WireMessage>(
        _ agent: AgentAddress, _ method: MethodDescriptor, _ request: Request, seconds: Int, policy: CallPolicy
    ) async throws(OperationError) -> Response {
        // Faults are more likely at the calls that change something.
        let isQuery = Request.self == AgentPB.ProbeMemberRequest.self || Request.self == AgentPB.ObserveRequest.self
        if !isQuery || world.dice.oneIn(8) { callsUntilFault -= 1 }
        if callsUntilFault == 0, world.injectsFaults {
            callsUntilFault = .max
            world.trace("\(machine.principal) \(pauseLength == nil ? "crashes" : "pauses") before \(method.path) on \(agent.host)")
            if let pauseLength {
                pausedUntil = world.scheduler.now + UInt64(pauseLength.components.seconds) * 1_000_000_000
            } else {
                hasCrashed = true
            }
        }
        if (request as? AgentPB.ProbeMemberRequest)?.isDetailed == true, world.scheduler.now > observedAt {
            (faultsAtObservation, observedAt) = ((faultsAtObservation.last, world.faultCount), world.scheduler.now)
        }
        await waitWhilePaused()
        await world.scheduler.sleep(.microseconds(200 + world.dice.below(3_000)))
        func unreachable(_ reason: String) -> OperationError {
            OperationError(text: "agent on \(agent.host): \(reason)", cause: .unreachable)
        }
        guard !isDead else { throw unreachable("crashed") }
        let found = (world.hosts + world.foreignHosts).first { $0.address == agent.address }
        var isCut = machine.cutOff.contains(agent.host)
        if case .agent(let own) = machine.principal {
            isCut = own != agent.host && (found?.isPartitioned == true || world.host(own).isPartitioned)
        }
        guard let host = found, host.isResponsive, !isCut, !world.losesMessage() else {
            if world.defect == .unreachableIsDown, Response.self == AgentPB.ObserveResponse.self {
                return AgentPB.ObserveResponse(unit: .init(active: "inactive")) as! Response
            }
            let isRefused = found?.isPoweredOn == true && !isCut && [.probe, .patientProbe].contains(policy)
            if !isRefused { await world.scheduler.sleep(.seconds(seconds)) }
            throw unreachable(isRefused ? "connection refused" : "deadline exceeded")
        }
        if let record = request as? AgentPB.SignedRecord { world.attribute(record, to: self) }
        var (response, failure): (Response?, AgentError) = (nil, AgentError(.fenced, "a lie"))
        do {
            response =
                try await host.serve(request, (agent.uid, agent.host), by: machine.principal) {
                    if world.injectsFaults, world.dice.oneIn(12) { await world.pauseAgent(host) }
                } as? Response
        } catch {
            failure = error as? AgentError ?? AgentError(.failed, "\(error)")
        }
        if !isQuery {
            world.trace(
                "  \(machine.principal) -> \(host.name) \(method.path.split(separator: "/").last!) "
                    + "\(response == nil ? failure.message : "")"
            )
        }
        if let liar = host.liar { response = liar.distort(response) }
        if world.losesMessage() { throw unreachable("the response was lost") }
        await waitWhilePaused()
        if let response { return response }
        let cause: OperationError.Cause? = failure.kind == .fenced ? .fenced : failure.kind == .refused ? .stepRefused : nil
        throw OperationError(text: "agent on \(agent.host): \(failure.message)", cause: cause)
    }

    // MARK: Runtime

    var monotonic: UInt64 { world.scheduler.now + deadTime }
    var wall: UInt64 { UInt64(world.wall + machine.clockOffset) }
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
        world.trace("\(machine.principal): \(host) \(text)")
        guard text.hasPrefix("op "), let record = machine.record else { return }
        (holdsLock, isOpening) = (true, false)
        world.lockWasTaken(record, by: self)
    }

    func show(_ text: String) { if !text.isEmpty { world.trace(text) } }
    func show(_ plan: ChangePlan, _ inventory: Inventory) { world.trace(plan.text(inventory)) }
    func noteCompletedChange() {}

    func runHook(_ event: Hooks.Event, _ context: HookContext) {}

    func confirm(_ impact: Impact) throws(OperationError) {
        guard impact.losses.isEmpty || confirms && machine.principal.isOperator else {
            throw OperationError(.refused, text: "not confirmed")
        }
        isOpening = true
        self.impact = world.defect == .noConfirmation ? Impact(tolerance: impact.tolerance) : impact
    }

    // MARK: LocalFiles

    var inventoryPath: String { Remedy.defaultFile }
    func knownRecord() -> VerifiedRecord? { machine.record }
    func remember(_ record: VerifiedRecord) { if !isDead { machine.record = record } }
    func release(_ inventory: Inventory) -> LocalRelease? { nil }
    func readChunk(_ path: String, at offset: UInt64) -> [UInt8] { [0] }

    func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError) {
        guard !isDead, machine.file == old else { throw OperationError(text: "the file has changed") }
        if new.text.isPoisoned { world.violation("a host's hook was written into the operator's inventory") }
        machine.file = new
    }

    // MARK: CertificateIssuer

    func issueIntermediate(_ role: CARole, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]) -> Issued {
        let serial = String(world.dice.next(), radix: 16)
        return (Array(serial.utf8), .init(ca: role.rawValue, serial: serial, owner: host.name, notAfter: World.epoch + 3_650 * 86_400))
    }

    func issueLeaf(_ kind: String, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]) throws(OperationError) -> Issued {
        throw OperationError(text: "the simulator models only certificates that hosts renew")
    }

    func isCurrent(_ intermediate: AgentPB.CertificateState, _ role: CARole) -> Bool { true }
    func bundle(_ role: CARole) -> [UInt8] { [] }
    func fingerprint(_ role: CARole) -> String? { nil }
    var lostCAs: [CARole] { [] }
    func replaceLostCA(_ role: CARole) { world.violation("a CA was replaced although its key is not lost") }
    func rotation(_ role: CARole) -> (old: [UInt8], new: [UInt8])? { nil }
    func backupCAs() -> [AgentPB.CertificateFile] { [] }
    func evictedHosts() -> [String] { [] }
    func retireReplacedCAs(_ record: ClusterRecord) -> [CARole] { [] }
    func issued() -> [AgentPB.IssuedCertificate] { [] }
    func revoked() -> [AgentPB.IssuedCertificate] { [] }
    func checkRejection(of revoked: [AgentPB.IssuedCertificate], by hosts: [Inventory.Host]) -> [String] { [] }
}
