// One run of the production agent on a simulated host. A crash cannot unwind the agent's code, so a dead process runs on without any
// effect: its calls fail, and its responses are dropped.

import Agent
import AgentProtocol
import Crypto
import Glibc
import HTTP1
import Host
import IO
import Inventory
import Linux
import Operations
import Rules
import Transport

final class AgentProcess: @unchecked Sendable {
    let host: SimulatedHost
    private(set) var isAlive = true
    private(set) var agent: HostAgent?
    /// For the invariants and the liar, which look inside the agent.
    private(set) var managed: ManagedHost?
    /// What the agent's port presents. It keeps the last files that loaded.
    private var served: (version: Int, identity: TLSIdentity?) = (-1, nil)
    /// The clock of a dead process races ahead, so that it ends soon.
    private var deadTime: UInt64 = 0

    private var world: World { host.world }

    init(_ host: SimulatedHost) { self.host = host }

    func start() throws {
        let paths = SimulatedHost.paths
        let disk = ProcessDisk(storage: host.storage) { [self] isChange throws(SystemError) in
            if isAlive { try host.willAccessFile(isChange: isChange) }
            guard isAlive else { throw SystemError("access", code: ESRCH) }
        }
        guard let enrolled = try HostRecord(in: paths.agent, on: disk) else { throw AgentError(.failed, "this host is not enrolled") }
        let environment = HostEnvironment(
            disk: disk, runtime: self, network: self, programs: SimulatedPrograms(agent: self), events: self,
            packagedBinary: SimulatedHost.packagedBinary, serverAccount: ServerAccount { SimulatedServer.account }
        ) { [self] _ in world.externalIssuer }
        var settings = HostAgent.Settings()
        (settings.inventoryPath, settings.soak) = (paths.followedInventory, .seconds(1))

        let agent = try HostAgent(paths.agent, enrolled, settings, environment) {
            SimulatedSupervisor(self, AdoptedUnitRegistry(paths.agent, on: disk))
        } connect: {
            guard identity != nil else { throw AgentError(.failed, "cannot load the agent's certificate") }
            return clusterAccess
        }
        self.agent = agent
        agent.actor.assumeIsolated { $0.run { [self] in managed = $0 } }
        guard isAlive else { return kill() }
        world.scheduler.spawn {
            await agent.runControllers(inhibitor: nil)
            await agent.actor.run { $0.acceptor.objectionToReplacing = { _, _ in "it has ended" } }
        }
    }

    var clusterAccess: ClusterAccess {
        ClusterAccess(transport: SimulatedProcess(of: self), signatures: host.signatures) { [self] _, files in
            SimulatedProcess(of: self).environment(files, certificates: nil)
        }
    }

    /// The health that this agent would publish now; nil without a member. It is observed only on demand, which keeps a seed fast.
    func confirmedHealth() async throws -> (report: ClusterReport, view: ClusterView)? {
        let probe = ClusterProbe(isRoutine: true, executor: world.scheduler) { [self] member, credentials in
            RemoteMember(agent: self, address: member.address, credentials: credentials)
        }
        guard var observer = agent?.healthObserver(probe) else { return nil }
        while let round = try await observer.observe(isUrgent: true), isAlive {
            if observer.tracker.isConfirming { continue }
            return observer.tracker.report.map { ($0, round.view) }
        }
        return nil
    }

    /// Also breaks the reference cycles.
    func kill() { (isAlive, agent, managed) = (false, nil, nil) }

    var identity: TLSIdentity? {
        guard served.version != host.storage.version else { return served.identity }
        let paths = SimulatedHost.paths
        let list = host.storage.inode(paths.revokedIdentities) == nil ? nil : paths.revokedIdentities
        let loaded = world.pemFiles.identity(
            certificate: paths.certificate, key: paths.key, trusted: paths.ca, revocations: list, in: host.storage)
        served = (host.storage.version, loaded ?? served.identity)
        return served.identity
    }
}

extension AgentProcess: HostRuntime {
    var monotonic: UInt64 { world.scheduler.now + deadTime }
    var wall: UInt64 { UInt64(world.wall + host.clockOffset) }
    var isInterrupted: Bool { !isAlive }
    var isClockSynchronized: Bool { host.clockOffset == 0 }

    func sleep(_ duration: Duration) async {
        if isAlive { await world.scheduler.sleep(duration) } else { deadTime += 3_600_000_000_000 }
    }

    func offload<Value: Sendable>(_ work: @escaping @Sendable () -> Value) async -> Value {
        await world.scheduler.sleep(.milliseconds(1 + world.dice.below(40)))
        return work()
    }

    func offload<Value: Sendable>(for limit: Duration, _ work: @escaping @Sendable () -> Value) async -> Value? { await offload(work) }

    func random() -> UInt64 { world.dice.next() }
    func makeExecutor(name: String) -> any SerialExecutor { SimulatedThread(world.scheduler) }
    func terminate() { if isAlive { host.crashAgent() } }
    func deferSignals(_ isOn: Bool) {}
    func crashPoint(_ point: String) {}
}

extension AgentProcess: EventLog {
    func warn(_ text: String) { if isAlive { world.trace("\(host.name): \(text)") } }

    func record(_ event: HostEvent, on name: String, of cluster: String) {
        guard isAlive else { return }
        switch event {
        case .stepDone, .stepFailed: break  // the transport traces steps
        default: world.trace("\(name): \(event)")
        }
        if case .certificatesRenewed = event { world.checkRenewal(on: host) }
    }
}

extension AgentProcess: HostNetwork {
    func reach(_ address: String) -> SimulatedHost? {
        guard isAlive, let other = (world.hosts + world.foreignHosts).first(where: { $0.address == address }) else { return nil }
        return other.isPoweredOn && (other === host || !host.isPartitioned && !other.isPartitioned) ? other : nil
    }

    func handshake(_ probe: HandshakeProbe, _ address: String, _ port: Int, name: String) throws(HandshakeProbe.Failure)
        -> HandshakeProbe.PeerInfo
    {
        guard let own = world.pemFiles.identity(certificate: probe.certificate, key: probe.key, trusted: probe.trustedCA, in: host.storage)
        else { throw .init(description: "cannot load \(probe.certificate)") }
        guard let other = reach(address) else { throw .init(description: "handshake timed out", isTimeout: true) }
        guard let theirs = other.identity(onPort: port) else { throw .init(description: "connection refused", isRefused: true) }
        if let failure = own.objection(to: theirs, at: now) ?? theirs.objection(to: own, at: other.now) {
            throw .init(description: failure)
        }
        let leaf = theirs.chain.certificates[0]
        guard leaf.isValid(forHost: name) else { throw .init(description: "the certificate is not valid for \(name)") }
        return .init(certificate: leaf, acceptedCAs: theirs.trusted.certificates.map(\.subject))
    }

    func routeProblem(to address: String, _ port: Int) -> HandshakeProbe.Failure? {
        reach(address) == nil ? .init(description: "no route to host") : nil
    }
    func resolutionNote(_ address: String) -> String { "" }

    func checkCanListen(_ address: String, _ port: Int) throws(SystemError) {
        if address != host.address, address != "127.0.0.1" { throw SystemError("bind", address, code: EADDRNOTAVAIL) }
        if host.server != nil { throw SystemError("bind", address, code: EADDRINUSE) }
    }

    func member(_ member: Inventory.Host, at address: String, _ credentials: TLSCredentials, login: (user: String, password: String)?)
        -> any MemberAPI
    {
        SimulatedMember(agent: self, address: address, credentials: credentials)
    }
}

/// A PKI outside Covey, for `spec.tls.peerCA.mode: external`.
struct SimulatedIssuer: ExternalIssuer {
    let ca: CertificateAuthority
    let now: Int64

    func sign(_ request: IssuerRequest) throws -> [UInt8] {
        let profile = CertificateTemplate(
            commonName: request.commonName, hosts: request.names, usages: request.kind.usages, now: now,
            validitySeconds: request.lifetimeSeconds)
        return try ca.issue(profile, for: CertificateSigningRequest(pem: request.pem)).pem
    }
}

private final class SimulatedSupervisor: ServiceBackend {
    let name = "systemd"
    private let agent: AgentProcess
    private let adopted: AdoptedUnitRegistry

    init(_ agent: AgentProcess, _ adopted: AdoptedUnitRegistry) { (self.agent, self.adopted) = (agent, adopted) }

    /// `adoptedName` is nil for Covey's own unit.
    private func withUnit<Value>(isChange: Bool = true, _ body: (SimulatedHost, SimulatedUnit, _ adoptedName: String?) throws -> Value)
        throws(SupervisorError) -> Value
    {
        do {
            // The agent may crash between two calls, just as between two file operations.
            if isChange, agent.isAlive { try agent.host.willAccessFile(isChange: true) }
            let name = try adopted.name(World.name)
            return try body(agent.host, name == nil ? agent.host.unit : agent.host.adoptedUnit, name)
        } catch { throw SupervisorError(description: "\(error)") }
    }

    func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState {
        try withUnit(isChange: false) { _, unit, name in
            var state = unit.state
            if let name { state.isMasked = try adopted.isFenced(name) }
            return state
        }
    }

    func start(_ cluster: String) throws(SupervisorError) {
        if try state(cluster).isMasked { throw SupervisorError(description: "the unit is masked") }
        try withUnit { _, unit, _ in unit.start() }
    }

    func replaceAgent(with binary: String, orElse old: String) throws(SupervisorError) {
        try withUnit { host, _, _ in
            let bytes = try host.storage.read(binary)
            host.world.scheduler.after(.milliseconds(300)) {
                // A full disk keeps the old agent.
                if host.isPoweredOn, (try? host.storage.put(bytes, at: SimulatedHost.packagedBinary, mode: 0o755)) != nil {
                    host.restartAgent()
                }
            }
        }
    }

    func stop(_ cluster: String) throws(SupervisorError) { try withUnit { host, unit, _ in host.stopOnRequest(unit) } }

    func restart(_ cluster: String) throws(SupervisorError) {
        if try state(cluster).isMasked { throw SupervisorError(description: "the unit is masked") }
        try withUnit { host, unit, _ in
            host.stopOnRequest(unit)
            unit.start()
        }
    }

    func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try setStartsAtBoot(cluster, on)
        try setHealthTimerEnabled(cluster, on)
    }

    func setStartsAtBoot(_ cluster: String, _ on: Bool) throws(SupervisorError) { try withUnit { _, unit, _ in unit.state.isEnabled = on } }

    func setHealthTimerEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        let link = "/etc/systemd/system/timers.target.wants/covey-health@\(cluster).timer"
        try withUnit { host, _, _ in try on ? host.storage.put([], at: link) : host.storage.remove(link) }
    }

    func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try withUnit { _, unit, name in if let name { try adopted.setFenced(name, cluster, on) } else { unit.state.isMasked = on } }
    }

    func needsReload(_ cluster: String) throws(SupervisorError) -> Bool {
        try withUnit(isChange: false) { host, _, name in name == nil && host.loadedDropIn != host.dropIn }
    }

    func reload() throws(SupervisorError) { try withUnit { host, _, _ in host.loadedDropIn = host.dropIn } }
    func reboot() throws(SupervisorError) { try withUnit { host, _, _ in host.reboot() } }
    func lastErrorMessage(_ cluster: String, hasCrashed: Bool) -> String {
        (try? withUnit(isChange: false) { _, unit, _ in unit.lastError }) ?? ""
    }
    func isBackupWorkerRunning(_ cluster: String) -> Bool { agent.host.runsBackupWorker }
    func tick() {}

    func setBackupWorkerRunning(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        try withUnit { host, _, _ in
            try host.storage.makeDirectories(SimulatedHost.paths.backups)
            host.runsBackupWorker = on
        }
    }
}
