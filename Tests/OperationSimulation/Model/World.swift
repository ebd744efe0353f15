// The state of one simulation, and the network between its processes.

import Agent
import AgentProtocol
import Crypto
import Host
import IO
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

final class World: @unchecked Sendable {
    static let name = "main"
    /// The wall clock at the start, in seconds since 1970.
    static let epoch: Int64 = 1_800_000_000
    /// Whether the current task executes a step. Otherwise the agent acts on its own.
    @TaskLocal static var isInStep = false

    let scheduler: Scheduler
    let pemFiles: PEMFiles
    private let isTracing: Bool
    private let seed: UInt64
    var dice: Dice
    private(set) var layout = Layout()
    private(set) var hosts: [SimulatedHost] = []
    /// The hosts of a second cluster with the same name.
    private(set) var foreignHosts: [SimulatedHost] = []
    /// Owns the hosts that have been restored from this cluster's backup.
    private var copy: World?
    private(set) lazy var operatorStorage = Storage(self)
    private var inventory: Inventory?
    private lazy var externalCA = try! CertificateAuthority.create(name: "corporate", now: Self.epoch, validitySeconds: 3_650 * 86_400)
    /// What a host gets when it is installed.
    var packagedRelease = Program.covey("0.2.0")
    var timelines: [RaftModel] = []
    var backup: MemberDisk?
    /// Days that have passed without the scheduler.
    var skippedDays: Int64 = 0
    private var stamp = 0

    var injectsFaults = false
    /// Whether agents sometimes stall in the middle of their calls.
    var pausesCalls = false
    /// One in this many messages is lost; 0 for none.
    var messageLossRate = 0
    /// Counts the faults that affect members, so that an operation is not blamed for one that it could not have seen.
    var faultCount = 0
    /// Changes with every change of the members, so that a report is not judged against a later state.
    var version = 0
    private(set) var hasEnded = false
    private(set) var failure: String?
    /// How often each thing has happened, to show what the seeds reach.
    private(set) var statistics: [String: Int] = [:]

    /// When a host last received a coordinator's progress report.
    private(set) var lastProgressReport: UInt64 = 0

    /// The members that have been away for the grace period.
    var replaceable: Set<UInt64> = []
    /// By operation: what its operators have confirmed.
    var confirmed: [String: Set<String>] = [:]
    var coordinators: [UInt64: SimulatedProcess] = [:]
    /// The opening record of the latest coordinator that has obtained the lock.
    var lock: VerifiedRecord?
    /// An honest host was left out while a liar or a recovery took its place in the majority, which ADR 30 lists as the protocol's limit.
    var mayHaveForked = false

    /// Goes through the choices from seed to seed of a scenario, so that a few seeds are sure to make each of them.
    func rotating(among count: Int) -> Int { Int(seed / 2 % UInt64(count)) }

    init(seed: UInt64, isTracing: Bool) {
        self.seed = seed
        (dice, self.isTracing) = (Dice(state: seed), isTracing)
        scheduler = Scheduler()
        pemFiles = PEMFiles()
        SeededOpenSSL.seed(seed)
    }

    /// Empty hosts in the original's network, with its host names and its backup. A successor also has its UID and its state directory.
    init(beside original: World, isSuccessor: Bool) {
        seed = original.seed
        isTracing = original.isTracing
        dice = Dice(state: original.dice.next())
        scheduler = original.scheduler
        pemFiles = original.pemFiles
        skippedDays = original.skippedDays
        backup = original.backup
        layout.network = "10.8.0."
        if isSuccessor { operatorStorage = original.operatorStorage } else { layout.uid = String(repeating: "c", count: 32) }
        _ = build(layout)
        foreignHosts = original.hosts
        original.foreignHosts += hosts
        original.copy = self
    }

    var uid: String { layout.uid }
    var wall: Int64 { (Self.epoch + skippedDays * 86_400) * 1_000_000_000 + Int64(scheduler.now) }
    var honestHosts: [SimulatedHost] { hosts.filter { $0.liar == nil } }
    var externalIssuer: SimulatedIssuer { SimulatedIssuer(ca: externalCA, now: wall / 1_000_000_000) }

    func host(_ name: String) -> SimulatedHost { hosts.first { $0.name == name }! }
    func trace(_ text: @autoclosure () -> String) { if isTracing, !hasEnded { print("\(scheduler.now / 1_000_000) \(text())") } }
    func count(_ what: String) { statistics[what, default: 0] += 1 }
    func losesMessage() -> Bool { injectsFaults && messageLossRate > 0 && dice.oneIn(messageLossRate) }

    func nextStamp() -> Int {
        stamp += 1
        return stamp
    }

    func noteFault(_ name: String, of host: SimulatedHost) {
        trace("FAULT: \(name) of \(host.name)")
        count(name)
        (faultCount, version) = (faultCount + 1, version + 1)
    }

    /// Ends the simulation.
    func violation(_ text: String) {
        guard !hasEnded else { return }
        trace("VIOLATION: \(text)")
        failure = text
        end()
    }

    func expectingSuccess(_ what: String, _ body: () throws -> Void) {
        do { try body() } catch { violation("\(what) failed: \(error)") }
    }

    /// Every process is dead from now on, so the scheduler runs out of work.
    func end() {
        hasEnded = true
        for host in hosts + foreignHosts {
            host.stopAgent()
            host.stopServer()
        }
        coordinators = [:]
    }

    // MARK: Setting up

    /// Creates the CAs, and installs and enrolls the hosts. Returns the inventory.
    func build(_ layout: Layout, withForeignHost: Bool = false) -> InventoryDocument {
        let document = try! InventoryDocument(parsing: layout.inventory)
        trace(document.text)
        (self.layout, inventory) = (layout, document.inventory)
        expectingSuccess("creating the CAs") {
            _ = try ClusterCAs.creatingIfMissing(stateDirectory(on: operatorStorage), document.inventory, now: Self.epoch)
        }
        hosts = document.inventory.hosts.map { SimulatedHost(self, name: $0.name, address: $0.address, uid: uid) }
        if withForeignHost {
            foreignHosts = [SimulatedHost(self, name: "kv2", address: "10.9.0.2", uid: String(repeating: "f", count: 32))]
        }
        for host in hosts + foreignHosts { host.install() }
        if layout.isAdopted { startEtcd(document.inventory.voters) }
        return document
    }

    private func startEtcd(_ voters: [Inventory.Host]) {
        let members = voters.map { AgentPB.ListedMember(id: dice.next() | 1 << 60, name: $0.name, peerUrl: $0.peerURL) }
        let cluster = RaftModel(id: dice.next() | 1 << 60, token: "before Covey", members: members)
        timelines = [cluster]
        for member in members {
            let host = host(member.name)
            expectingSuccess("starting etcd") {
                try MemberDisk(cluster: cluster, member: member.id, revision: 1)
                    .write(engine: "etcd", member: layout.member, log: layout.log, to: host.storage)
            }
            host.adoptedUnit.state.isEnabled = true
            host.adoptedUnit.start()
        }
    }

    func stateDirectory(on disk: any Disk) throws -> StateDirectory {
        try StateDirectory("/covey", cluster: Self.name, uid: uid, on: disk)
    }

    func clusterCAs() throws -> ClusterCAs {
        try ClusterCAs(stateDirectory(on: operatorStorage), inventory!, now: wall / 1_000_000_000)
    }

    var operatorIdentity: TLSIdentity? {
        let directory = "/covey/main/operator"
        return pemFiles.identity(
            certificate: directory + "/agent.crt", key: directory + "/agent.key", trusted: directory + "/ca.crt", in: operatorStorage)
    }

    /// The data with which a server starts on an empty directory; nil if it cannot join.
    func createData(isNew: Bool, token: String, _ settings: [String: String]) -> MemberDisk? {
        let urls = (settings["initial-cluster"] ?? "").split(separator: ",").map { String($0.drop { $0 != "=" }.dropFirst()) }
        if isNew, !timelines.contains(where: { $0.token == token }) {
            let members = urls.map { AgentPB.ListedMember(id: dice.next() | 1 << 60, peerUrl: $0) }
            timelines.append(RaftModel(id: dice.next() | 1 << 60, token: token, members: members))
        }
        // A member that joins asks those in its configuration.
        let peers = hosts.filter { host in host.isServerReady && urls.contains { $0.hasSuffix("//\(host.address):2380") } }
        for cluster in isNew ? timelines.filter({ $0.token == token }) : peers.compactMap(\.disk?.cluster) {
            guard let member = cluster.members.first(where: { $0.peerUrl == settings["initial-advertise-peer-urls"] }),
                isNew || member.name.isEmpty
            else { continue }
            return MemberDisk(cluster: cluster, member: member.id, revision: 1)
        }
        return nil
    }

    /// The timeline that a record describes.
    func timeline(of record: VerifiedRecord?) -> RaftModel? {
        timelines.first { $0.token == record?.membership?.token }
    }

    // MARK: Time

    /// Clients write, and backups are taken.
    func runClients() async {
        while !hasEnded {
            await scheduler.sleep(.seconds(10))
            for host in hosts { host.writeBackupReport() }
            for cluster in timelines {
                guard let host = cluster.settle(hosts).first(where: { $0.server?.admitsClients == true }) else { continue }
                (cluster.revision, cluster.clientWrites) = (cluster.revision + 1, cluster.clientWrites + 1)
                cluster.settle(hosts)
                if host.liar == nil, dice.oneIn(4) { backup = MemberDisk(cluster: cluster, member: 0, revision: cluster.revision) }
            }
        }
    }

    /// Skips the days, and gives the agents the time for one round. The certificates of these hosts must stay valid.
    func skip(days: Int64, keepingCertificatesOf members: [SimulatedHost]) async {
        skippedDays += days
        await scheduler.sleep(.seconds(6))
        guard let host = members.first(where: { $0.serverCertificate?.notAfter ?? 0 < wall / 1_000_000_000 }) else { return }
        violation("the certificates of \(host.name) have expired")
    }

    // MARK: Requests

    private static let stepMethods = Set(HostAgent.stepMethods)

    static func isObservation(_ method: MethodDescriptor) -> Bool {
        [RPC.Agent.probeMember.path, RPC.Agent.observe.path, RPC.Agent.getRecord.path, RPC.Agent.reportProgress.path].contains(method.path)
    }

    /// Passes a request to the production agent, in its encoded form.
    func deliver<Response: WireMessage>(
        _ method: MethodDescriptor, _ request: some WireMessage, to host: SimulatedHost, _ address: AgentAddress,
        from identity: SimulatedSignatures
    ) async -> Result<Response, AgentError> {
        let caller = Caller(identity.principal, serial: identity.serial, address: "")
        let lost = AgentError(.unavailable, "the connection was lost")
        guard let process = host.process, let agent = process.agent else { return .failure(lost) }
        let envelope = AgentPB.Envelope(clusterUid: address.uid, host: address.host, request: request.encoded())
        let header = Self.stepMethods.contains(method.path) ? (request as? any StepRequest)?.header : nil
        let promised = host.acknowledged.ballot
        let result: Result<Response, AgentError> = await Self.$isInStep.withValue(header != nil) {
            do {
                return .success(try Response(decoding: await agent.respond(to: method.path, envelope, from: caller)))
            } catch { return .failure(error as? AgentError ?? AgentError(.failed, "\(error)")) }
        }
        guard process.isAlive else { return .failure(lost) }
        if !Self.isObservation(method) {
            let failure = if case .failure(let error) = result { error.message } else { "" }
            trace("  \(caller.principal) -> \(host.name) \(method.path.split(separator: "/").last!) \(failure)")
        }
        guard case .success(let response) = result else { return result }

        count(method.path)
        if method.path == RPC.Agent.reportProgress.path { lastProgressReport = scheduler.now }
        if host.uid != address.uid { violation("a request reached \(host.name) of another cluster") }
        if let header, host.liar == nil {
            if header.ballot ?? .init() < promised { violation("\(host.name) obeyed a coordinator that had lost the lock") }
            if host.record?.target.text.isPoisoned == true { violation("\(host.name) acts on an inventory that a host has forged") }
        }
        if (response as? AgentPB.ObserveResponse)?.data?.state == .absent, host.record != nil,
            host.storage.inode(layout.member)?.data != nil
        {
            violation("\(host.name) reports that it has no data, but it has")
        }
        noteAcknowledgement(request, response, by: host)
        // The next record would sync the same directory, so a random moment would rarely test the promise.
        if pausesCalls, response is AgentPB.PromiseResponse, layout.policy == Layout().policy, dice.oneIn(20) {
            noteFault("power loss after a promise", of: host)
            host.powerOff()
            scheduler.after(.seconds(2), host.powerOn)
        }
        return result
    }

    private func noteAcknowledgement(_ request: some WireMessage, _ response: some WireMessage, by host: SimulatedHost) {
        if let ballot = (request as? AgentPB.PromiseRequest)?.ballot?.ballot, (response as? AgentPB.PromiseResponse)?.refusal == "" {
            host.acknowledged.ballot = max(host.acknowledged.ballot, ballot)
        }
        guard (response as? AgentPB.AcceptResponse)?.refusal == "", let record = host.record?.content,
            host.record?.signed.payload == (request as? AgentPB.SignedRecord)?.payload
        else { return }
        host.acknowledged = (max(host.acknowledged.ballot, record.ballot), record)
        if record.operation?.kind == AdoptionProcedure.kind, let token = record.membership?.token { timelines[0].token = token }
        if let operation = record.operation, operation.state == "done" { count("procedure \(operation.kind)") }
    }

    /// Stands in for `RevocationCheck`, which presents certificates to the ports.
    func portsAccepting(_ revoked: [AgentPB.IssuedCertificate], on names: [String]) -> [String] {
        let ports = [(CAKind.agent, AgentInstance.first.agentPort), (.client, 2379), (.peer, 2380)]
        return honestHosts.filter { names.contains($0.name) }.flatMap { host in
            ports.filter { kind, port in
                guard let list = host.identity(onPort: port)?.revocations else { return false }
                return revoked.contains { $0.ca == kind.rawValue && !list.contains(Hexadecimal.decode($0.serial) ?? []) }
            }.map { "the \($0.0.rawValue) port of \(host.name) accepts a revoked certificate" }
        }
    }
}
