// A host: its power, its files, its units, and the faults that strike between two of its agent's file operations.

import AgentProtocol
import BackupModel
import Crypto
import Glibc
import Host
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

/// A fault that waits for a file operation of the agent.
struct FileFault {
    enum Kind: String, CaseIterable {
        case crash = "agent crash"
        case stop = "agent stop"
        case powerLoss = "power loss"
        case writeError = "write error"
        case readError = "read error"
    }

    var kind: Kind
    /// How many operations it lets pass. Only a read error counts reads.
    var countdown: Int
}

final class SimulatedHost: @unchecked Sendable {
    static let paths = AgentPaths(root: "")[World.name]
    static let packagedBinary = "/usr/bin/covey"

    unowned let world: World
    let name: String
    let uid: String
    var address: String
    private(set) var storage: Storage
    private(set) var process: AgentProcess?
    private(set) lazy var unit = SimulatedUnit(self) { [unowned self] () throws(StartFailure) in try launchOwnServer() }
    /// The `etcd.service` of a cluster that existed before Covey.
    private(set) lazy var adoptedUnit = SimulatedUnit(self) { [unowned self] () throws(StartFailure) in try launchAdoptedServer() }
    var loadedDropIn: [UInt8]?
    var runsBackupWorker = false
    /// The record that the backup worker has declined to replace.
    var recordInTarget: [UInt8]?

    private(set) var isPoweredOn = true
    /// The hardware is gone. Only a new installation brings the host back.
    var isDestroyed = false
    /// Cut off from the other hosts.
    var isPartitioned = false
    var clockOffset: Int64 = 0 { didSet { hasHadWrongClock = hasHadWrongClock || clockOffset != 0 } }
    private(set) var hasHadWrongClock = false
    var fileFault: FileFault?
    var liar: Liar?
    /// The highest ballot and the newest record that the host has acknowledged, and must never forget.
    var acknowledged: (ballot: AgentPB.Ballot, record: ClusterRecord?) = (.init(), nil)

    init(_ world: World, name: String, address: String, uid: String) {
        (self.world, self.name, self.address, self.uid, storage) = (world, name, address, uid, Storage(world))
    }

    var signatures: SimulatedSignatures { SimulatedSignatures(principal: .agent(host: name), uid: uid, host: self) }
    /// Like the agent, it keeps the last certificate that has loaded.
    var agentSerial: String? { process?.identity?.chain.serials.first.map { Hexadecimal.encode($0) } }
    var now: Int64 { (world.wall + clockOffset) / 1_000_000_000 }
    var isResponsive: Bool { process?.managed != nil }
    var maintenance: MaintenanceController? { process?.agent?.maintenance }
    var server: SimulatedServer? { unit.server ?? adoptedUnit.server }
    var isServerReady: Bool { server.map { world.scheduler.now >= $0.readyAt } == true }
    var disk: MemberDisk? { server?.data ?? storage.inode(world.layout.member)?.data }
    var dropIn: [UInt8]? { storage.inode("/etc/systemd/system/covey-server@\(World.name).service.d/50-inventory.conf")?.bytes }
    var serverCertificate: Certificate? { world.pemFiles.file(Self.paths.tls + "/server.crt", in: storage)?.certificates.first }

    /// The record that the running agent holds. Looking at it triggers no fault.
    var record: VerifiedRecord? {
        let fault = exchange(&fileFault, with: nil)
        defer { fileFault = fault }
        return try? process?.managed?.acceptor.record()
    }

    var areDisksUnreadable: Bool {
        get { !storage.unreadable.isEmpty }
        set { storage.unreadable = newValue ? [Self.paths.records, Self.paths.recordCopy, world.layout.data] : [] }
    }

    func identity(onPort port: Int) -> TLSIdentity? {
        if port == AgentInstance.first.agentPort { return isResponsive ? process?.identity : nil }
        return isServerReady ? server?.identity(port == 2379 ? .client : .peer) : nil
    }

    /// The simulated worker only stands by.
    func writeBackupReport() {
        guard isPoweredOn, runsBackupWorker else { return }
        let time = BackupTimestamp(seconds: now)
        var report = BackupReport(cluster: World.name, since: time, written: time)
        if let recordInTarget {
            report.isTaking = true
            report.targets = [.init(name: "near")]
            report.targets[0].keptRecord = recordInTarget
        }
        // The real worker ignores a full disk too.
        try? storage.put(report.json.text().utf8, at: Self.paths.backups + "/report.json")
    }

    // MARK: Installation

    /// Installs the packages on an empty disk, and enrolls the host.
    func install() {
        powerOff()
        (storage, acknowledged) = (Storage(world), (.init(), nil))
        (unit.state, adoptedUnit.state) = (.init(active: "inactive"), .init(active: "inactive"))
        storage.willMoveData = { [unowned self] in world.checkMove(of: $0, on: self, from: $1, to: $2) }
        world.expectingSuccess("installing \(name)") {
            try storage.put(world.packagedRelease, at: Self.packagedBinary, mode: 0o755)
            try storage.put(Program.etcd, at: "/usr/bin/etcd", mode: 0o755)
            try storage.makeDirectories("/var/lib/covey", mode: 0o755)
            try storage.makeDirectories(FileSystem.parent(of: Self.paths.records))
            guard world.layout.hasExternalPeerCA else { return }
            try storage.put(world.externalIssuer.ca.certificate.pem, at: "\(Layout.externalDirectory)/\(CARole.peer.bundle)")
            try storage.put("{}".utf8, at: Self.paths.agent.issuerFile(.peer))
        }
        isDestroyed = false
        enroll()
        powerOn()
    }

    /// What `covey host enroll` leaves on the host. The agent is restarted.
    func enroll() {
        let paths = Self.paths
        world.expectingSuccess("enrolling \(name)") {
            let (cas, key) = (try world.clusterCAs(), try PrivateKey.generate())
            var entry = cas.inventory.hosts[0]
            (entry.name, entry.address) = (name, address)
            let request = try CertificateSigningRequest.create(key: key, commonName: AgentIdentity.commonName(name))
            let record = HostRecord(name: name, address: address, port: AgentInstance.first.agentPort, cluster: World.name, uid: uid)
            try storage.put(cas.issueAgent(entry, request.pem).pem + cas.crossCertificate(.agent), at: paths.certificate)
            try storage.put(key.pem, at: paths.key, mode: 0o600)
            try storage.put(cas.bundle(.agent), at: paths.ca)
            try storage.put(record.json.text().utf8, at: paths.hostFile)
        }
        restartAgent()
    }

    // MARK: The agent

    func stopAgent() {
        process?.kill()
        process = nil
    }

    func restartAgent() {
        stopAgent()
        guard isPoweredOn, !world.hasEnded else { return }
        let process = AgentProcess(self)
        self.process = process
        do { try process.start() } catch {
            world.trace("\(name): the agent does not start: \(error)")
            if process.isAlive { crashAgent() }
        }
        if isResponsive { world.checkMemory(of: self) }
    }

    /// systemd starts it again.
    func crashAgent() {
        process?.kill()
        world.scheduler.after(.seconds(5)) { [self, crashed = process] in if process === crashed { restartAgent() } }
    }

    func willAccessFile(isChange: Bool) throws(SystemError) {
        guard let fault = fileFault, isChange != (fault.kind == .readError) else { return }
        fileFault?.countdown -= 1
        guard fault.countdown == 0 else { return }
        fileFault = nil
        world.noteFault("\(fault.kind.rawValue) between file operations", of: self)
        switch fault.kind {
        case .crash: crashAgent()
        case .stop: stopAgent()
        case .writeError, .readError: throw SystemError("access", code: EIO)
        case .powerLoss:
            powerOff()
            world.scheduler.after(.seconds(2 + world.dice.below(30))) { [self] in
                powerOn()
                world.faultCount += 1
            }
        }
    }

    /// The loss shows when the program that needs the file starts again.
    func lose(_ path: String, then stop: () -> Void) {
        storage.destroy(path)
        stop()
    }

    func loseBinary() {
        world.expectingSuccess("finding the binary") {
            let binary = try storage.linkTarget(Self.paths.binaryLink)
            if !binary.isEmpty { lose(binary, then: stopServer) }
        }
    }

    func damagePromise() {
        world.expectingSuccess("damaging a file") { try storage.put([0xff, 0xff], at: Self.paths.promise) }
        acknowledged.ballot = .init()
        restartAgent()
    }

    // MARK: Power

    func powerOff() {
        guard isPoweredOn else { return }
        isPoweredOn = false
        stopAgent()
        stopServer()
        storage.losePower()
        for volatile in ["/run", "/proc"] { storage.destroy(volatile) }
        runsBackupWorker = false
    }

    func powerOn() {
        guard !isDestroyed, !isPoweredOn, !world.hasEnded else { return }
        (isPoweredOn, loadedDropIn) = (true, dropIn)
        if unit.state.isEnabled, !unit.state.isMasked { unit.start() }
        let isFenced = try? AdoptedUnitRegistry(Self.paths.agent, on: storage).isFenced(Layout.adoptedUnit)
        if adoptedUnit.state.isEnabled, isFenced == false { adoptedUnit.start() }
        restartAgent()
    }

    func reboot() {
        world.scheduler.after(.seconds(1)) { [self] in
            storage.syncAll()
            powerOff()
            world.noteFault("reboot", of: self)
            world.scheduler.after(.seconds(5 + world.dice.below(30)), powerOn)
        }
    }

    // MARK: Losses

    func destroy() {
        powerOff()
        isDestroyed = true
    }

    func loseData() {
        stopServer()
        storage.destroy(world.layout.member)
    }

    /// The host cannot be blamed for forgetting what was there.
    func loseStateDirectory() {
        storage.destroy(Self.paths.records)
        acknowledged = (.init(), nil)
    }

    // MARK: The server

    func stopServer() {
        unit.stop()
        adoptedUnit.stop()
    }

    func stopOnRequest(_ unit: SimulatedUnit) {
        // A liar can claim that its member is down, just as it can stop it.
        world.checkingTolerance(of: liar == nil ? disk?.cluster : nil, World.isInStep ? record?.content : nil, "stopped \(name)", unit.stop)
        world.version += 1
    }

    private func launchOwnServer() throws(StartFailure) -> SimulatedServer {
        guard let settings = storage.inode(Self.paths.configuration + "/server.yaml")?.bytes else {
            throw StartFailure(reason: "there is no configuration")
        }
        let lines = String(decoding: loadedDropIn ?? [], as: UTF8.self).split(separator: "\n")
        let command = lines.last { $0.hasPrefix("ExecStart=") }?.dropFirst("ExecStart=".count).prefix { $0 != " " }
        return try launch(
            command.map(String.init) ?? Self.packagedBinary, SimulatedServer.settings(String(decoding: settings, as: UTF8.self)))
    }

    private func launchAdoptedServer() throws(StartFailure) -> SimulatedServer {
        try launch("/usr/bin/etcd", ["listen-peer-urls": "http://\(address):2380"])
    }

    private func launch(_ binary: String, _ settings: [String: String]) throws(StartFailure) -> SimulatedServer {
        let server = try SimulatedServer(on: self, binary: binary, settings)
        world.expectingSuccess("starting a process on \(name)") {
            let target = try storage.linkTarget(binary)
            try storage.makeDirectories("/proc/\(server.process)")
            try storage.pointLink("/proc/\(server.process)/exe", to: target.isEmpty ? binary : target)
        }
        return server
    }
}
