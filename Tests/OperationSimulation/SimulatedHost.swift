// A host: its files, its service manager and its member's disk, under the production `RecordAcceptor` and `MemberGuard`.

import AgentCore
import AgentProtocol
import Inventory
import Operations
import Planner

final class SimulatedHost: HostSystem, @unchecked Sendable {
    unowned let world: World
    let name: String
    let uid: String
    var address: String
    /// The address at which the agent listens; it follows `address` when the host is enrolled again.
    var enrolledAddress: String

    var isPoweredOn = true
    /// The hardware is gone. Only a new installation brings the host back.
    var isDestroyed = false
    var isAgentRunning = true
    /// Cut off from the other hosts.
    var isPartitioned = false
    var isStateDiskFull = false
    var areDisksUnreadable = false
    var clockOffset: Int64 = 0
    var liar: Liar?

    var files: [StateFile: [UInt8]] = [:]
    var ownInventory: InventoryDocument?
    var revokedSerials: Set<String> = []
    var intermediates: [AgentPB.CertificateState] = []
    /// In seconds since 1970; nil without certificates.
    var certificateExpiry: Int64?
    var hasRelease = false
    var rendered: (inventory: Inventory, membership: Ledger)?
    var admitsClients = false

    var service = AgentPB.UnitState(active: "inactive")
    /// The settings that the running server was started with.
    private var runningSettings: Int64 = 0
    private var readyAt: UInt64 = 0

    var disk: MemberDisk?
    var label = ""
    var staged: MemberDisk?
    var quarantined: [MemberDisk] = []

    private var acceptors: [String: RecordAcceptor] = [:]
    /// The step that is being executed.
    var step: AuthorizedStep?
    /// Counts the agent's starts. Whatever an earlier one was running is dead.
    private(set) var incarnation = 0
    private(set) var controller: MaintenanceController?

    init(_ world: World, name: String, address: String, uid: String) {
        (self.world, self.name, self.address, enrolledAddress, self.uid) = (world, name, address, address, uid)
    }

    var signatures: SimulatedSignatures { SimulatedSignatures(principal: .agent(host: name), uid: uid, defect: world.defect) }
    var memberGuard: MemberGuard { MemberGuard(host: name, self) }
    var isServerReady: Bool { isPoweredOn && service.mainProcess > 0 && world.scheduler.now >= readyAt }
    var isResponsive: Bool { isPoweredOn && isAgentRunning && address == enrolledAddress }

    /// `ballot` matters only for the planted defect, which gives each coordinator an acceptor of its own.
    func acceptor(for ballot: AgentPB.Ballot? = nil) -> RecordAcceptor {
        let key = world.defect == .noFencing ? ballot.map { "\($0.nonce)" } ?? "" : ""
        if let acceptor = acceptors[key] { return acceptor }
        let record = HostRecord(name: name, address: enrolledAddress, port: AgentInstance.first.agentPort, cluster: World.name, uid: uid)
        let acceptor = RecordAcceptor(record, self, signatures)
        _ = try? acceptor.record()  // reads the files now; a failure is reported by every later call
        acceptor.objectionToReplacing = { [unowned self] name, record in
            guard let controller else { return "it observes nothing" }
            return liar != nil || world.defect == .replaceOnOneVote ? nil : controller.objection(toReplacing: name, record)
        }
        acceptors[key] = acceptor
        return acceptor
    }

    /// The agent loses what it has in memory.
    func restartAgent() {
        (acceptors, isAgentRunning) = ([:], true)
        incarnation += 1
        maintain()
        if world.runsSelfHealing { startSelfHealing() }
    }

    /// A process of this agent, which ends with it. Nil without a record.
    func agentProcess() throws -> SimulatedProcess? {
        guard let record = try acceptor().record() else { return nil }
        let machine = Workstation(.agent(host: name), record.inventory)
        (machine.record, machine.clockOffset) = (record, clockOffset)
        let process = SimulatedProcess(world, machine)
        process.isKilled = { [self, incarnation] in !isResponsive || self.incarnation != incarnation }
        if world.dice.oneIn(6) {
            (process.callsUntilFault, process.pauseLength) = (5 + world.dice.below(80), .seconds(world.dice.below(90)))
        }
        return process
    }

    private func startSelfHealing() {
        let controller = MaintenanceController(host: name, self) { [unowned self] in try agentProcess()?.coordinator() }
        self.controller = controller
        let isRunning = { @Sendable [self] in world.runsSelfHealing && isResponsive && self.controller === controller }
        world.scheduler.spawn { [self] in while isRunning() { await world.scheduler.sleep(max(.seconds(1), await controller.observe())) } }
        world.scheduler.spawn { [self] in
            while isRunning() {
                if let (text, _) = await controller.act(), isRunning() { world.trace("\(name) HEALING: \(text)") }
                await world.scheduler.sleep(.seconds(1))
            }
        }
    }

    /// Breaks the reference cycle.
    func end() { controller = nil }

    /// The agent's periodic work.
    func maintain() {
        guard isResponsive, liar == nil else { return }
        acceptor().retryStoring()
        // Like the agent, this tries again later.
        guard let record = try? acceptor().record() else { return }
        _ = try? memberGuard.stopRetiredServer(record.content)
        if world.defect != .noRenewal { renewCertificates(record.content) }
    }

    private func renewCertificates(_ record: ClusterRecord) {
        let (rules, now) = (RenewalRules(record.inventory.inventory, name), (world.wall + clockOffset) / 1_000_000_000)
        guard let expiry = certificateExpiry, now >= rules.begins(expiry - rules.lifetime, expiry, serial: []),
            rules.mayBegin(
                rules.age(expiry - rules.lifetime, expiry, now: now), isBusy: record.openOperation != nil || !record.pauseReason.isEmpty)
        else { return }
        let others = world.hosts.filter { $0 !== self }
        let offsets = others.map { $0.isResponsive ? (clockOffset - $0.clockOffset) / 1_000_000_000 : nil }
        let hasPeers = record.activeMembership?.voters.count ?? 0 > 1
        guard RenewalRules.clockProblem(offsets, hasPeers: hasPeers) == nil || world.defect == .renewalTrustsClock else { return }
        if clockOffset > 0, hasPeers, others.allSatisfy({ $0.clockOffset == 0 }) {
            world.violation("\(name) renewed its certificates only because its clock is wrong")
        }
        certificateExpiry = now + rules.lifetime
    }

    func powerOff() {
        isPoweredOn = false
        stopServer()
    }

    func powerOn() {
        guard !isDestroyed, !isPoweredOn else { return }
        isPoweredOn = true
        if service.isEnabled, !service.isMasked, disk != nil { startServer() }
        restartAgent()
    }

    func reinstall() {
        stopServer()
        (files, intermediates, certificateExpiry, hasRelease, rendered, revokedSerials) = ([:], [], nil, false, nil, [])
        (disk, staged, quarantined, label, service) = (nil, nil, [], "", AgentPB.UnitState(active: "inactive"))
        (isDestroyed, isPoweredOn, enrolledAddress) = (false, true, address)
        restartAgent()
    }

    // MARK: The server

    func stopServer() { (service.active, service.mainProcess) = ("inactive", 0) }

    func startServer() {
        guard service.mainProcess == 0 else { return }
        service.active = "failed"
        guard let rendered, certificateExpiry != nil, hasRelease, let me = rendered.inventory.hosts.first(where: { $0.name == name }),
            me.address == address
        else { return }
        if disk == nil { disk = world.createData(for: self, rendered.membership) }
        // A member that was removed exits.
        guard let disk, disk.cluster.members.contains(where: { $0.id == disk.member }) else { return }
        if disk.cluster.token != rendered.membership.token, rendered.membership.state == .pending {
            world.violation("\(name) started a new cluster on the data of \(disk.cluster.token)")
        }
        (service.active, service.mainProcess) = ("active", Int32(1 + world.dice.below(1 << 30)))
        runningSettings = rendered.inventory.snapshotEntries
        readyAt = world.scheduler.now + 150_000_000
    }

    func needsRestart(for inventory: Inventory?) -> Bool {
        service.mainProcess > 0 && (inventory ?? rendered?.inventory)?.snapshotEntries != runningSettings
    }

    // MARK: HostSystem

    func read(_ file: StateFile) throws(AgentError) -> [UInt8]? {
        guard areDisksUnreadable else { return files[file] }
        if world.defect == .unreadableIsAbsent { return nil }
        throw AgentError(.failed, "Input/output error")
    }

    func write(_ bytes: [UInt8], to file: StateFile) throws(AgentError) {
        if file != .recordCopy { try audit(AuditEntry?.none) }
        files[file] = bytes
    }

    func audit(_ entry: AuditEntry) throws(AgentError) { try audit(.some(entry)) }

    func audit(_ entry: AuditEntry?) throws(AgentError) {
        if isStateDiskFull { throw AgentError(.failed, "No space left on device") }
    }

    func writeDerivedFiles(_ record: ClusterRecord) throws(AgentError) {
        revokedSerials = world.defect == .revokeLeavesOnly ? [] : Set(record.revoked.map(\.serial))
        admitsClients = record.activeMembership?.isClosed == false
    }

    func inventoryFile() -> InventoryDocument? { ownInventory }
    func unit() throws(AgentError) -> AgentPB.UnitState { service }
    func needsRestart() throws(AgentError) -> Bool { needsRestart(for: nil) }
    func labelData(token: String) throws(AgentError) { label = token }

    func control(_ action: AgentPB.ControlRequest.Action) throws(AgentError) {
        if [.start, .restart].contains(action), service.isMasked { throw AgentError(.refused, "the unit is masked") }
        if [.stop, .restart].contains(action) {
            // A liar can claim that its member is down, just as it can stop it.
            world.checkingTolerance(of: liar == nil ? disk?.cluster : nil, step, "stopped \(name)") { stopServer() }
        }
        if [.start, .restart].contains(action) { startServer() }
        if [.enable, .disable].contains(action) { service.isEnabled = action == .enable }
        if [.mask, .unmask].contains(action) { service.isMasked = action == .mask }
        world.version += 1
    }

    func memberData() -> AgentPB.MemberData {
        if areDisksUnreadable {
            return AgentPB.MemberData(state: world.defect == .unreadableIsAbsent ? .absent : .unknown, reason: "Input/output error")
        }
        guard let disk else { return AgentPB.MemberData(state: .absent, token: label) }
        return AgentPB.MemberData(state: .present, token: label, clusterId: disk.cluster.id, memberId: disk.member)
    }

    func quarantine(reason: String, operation: String) throws(AgentError) -> String {
        guard let data = disk else { return "" }
        // A learner's data is only a partial copy, and a liar can hide its data from the plan.
        if step?.operation.maintenance != nil {
            if data.cluster.voters.contains(data.member), !world.isConfirmed(.endTimeline(token: data.cluster.token)) {
                world.violation("agents quarantined the data of a voter on \(name)")
            }
        } else if liar == nil, data.cluster.formerVoters.contains(data.member) {
            world.requireConfirmation(of: .quarantine(host: name), step)
        }
        quarantined.append(data)
        (disk, label) = (nil, "")
        world.version += 1
        return "quarantine/\(quarantined.count - 1)"
    }
}

extension SimulatedHost: Runtime {
    var monotonic: UInt64 { world.scheduler.now }
    var wall: UInt64 { UInt64(world.wall + clockOffset) }
    var isInterrupted: Bool { false }
    func sleep(_ duration: Duration) async { await world.scheduler.sleep(duration) }
    func random() -> UInt64 { world.dice.next() }
    func deferSignals(_ isOn: Bool) {}
}

/// A keyed checksum in place of ECDSA. A process can sign only as itself.
struct SimulatedSignatures: SignatureScheme {
    let principal: Principal
    let uid: String
    let defect: PlantedDefect?

    private func checksum(_ certificate: [UInt8], _ message: [UInt8]) -> [UInt8] {
        var hasher = Hasher()
        if defect != .sharedIdentity { hasher.combine(uid) }
        certificate.withUnsafeBytes { hasher.combine(bytes: $0) }
        message.withUnsafeBytes { hasher.combine(bytes: $0) }
        return withUnsafeBytes(of: hasher.finalize()) { Array($0) }
    }

    func sign(_ message: [UInt8]) -> AgentPB.Signature {
        let certificate = Array(principal.description.utf8)
        return AgentPB.Signature(certificate: certificate, value: checksum(certificate, message))
    }

    func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> (principal: Principal, serial: String)? {
        let isBallot = message.starts(with: "covey ballot".utf8)
        guard signature.value == checksum(signature.certificate, message) || defect == (isBallot ? .unsignedEpochs : .unsignedRecords)
        else { return nil }
        let name = String(decoding: signature.certificate, as: UTF8.self)
        return Principal(commonName: name).map { ($0, "serial of \(name)") }
    }
}
