// Everything an agent manages on its host: what concerns the whole host, and its clusters by name. Only one thread uses it.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Protobuf

final class HostKeeper {
    let folders: AgentFolders
    let host: HostRecord
    let backend: any ServiceBackend
    /// Owner of what the server reads; nil where everything is one user's.
    var serverOwner: (user: UInt32, group: UInt32)?
    private var hosted: [String: HostedCluster] = [:]
    /// Who requested the current action; nil when it is the agent itself.
    var caller: AuditCaller?
    /// The program installed on the host, and its state when it was last examined.
    var packageProgram = MemberProcess.installedProgram() ?? ""
    var packageDigest = RememberedDigest()
    /// Why a server would refuse a configuration file; nil when it would not.
    var refusal: @Sendable ([UInt8]) -> String? = { _ in nil }
    /// The renewal of the agent's own certificate.
    var identityRenewal = RenewalState()
    /// Makes a handshake with the agent's own port, which another thread serves.
    var identityProof: (AgentFolders, HostRecord, String) -> String? = AgentCertificate.isUnproven
    /// The inventory file on this host, and what the agent does about it; nil when it follows none.
    var hostInventory: HostInventory?
    var convergence = ConvergenceNews()

    /// Seconds since 1970.
    private let time: () -> Int64

    init(
        _ folders: AgentFolders, _ host: HostRecord, _ backend: any ServiceBackend,
        time: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }
    ) {
        self.folders = folders
        self.time = time
        self.host = host
        self.backend = backend
        serverOwner = geteuid() == 0 && backend.name == "systemd" ? Account.ids("covey") : nil
    }

    var now: Int64 { time() }
    var slots: SlotStore { SlotStore(folders.versions, ProgramTrial(backend)) }

    // These belong to the host and not to a cluster.
    var identity: AgentCertificate { AgentCertificate(keeper: self) }
    var acquaintances: Acquaintances { Acquaintances(keeper: self) }
    var checks: HostChecks { HostChecks(keeper: self) }

    // MARK: Clusters

    /// Works for unknown clusters, too. Call `checkName` first when the name comes from outside.
    func cluster(_ name: String) -> HostedCluster {
        if let known = hosted[name] { return known }
        let new = HostedCluster(name, self)
        hosted[name] = new
        return new
    }

    /// The clusters of which this host has records.
    var clusters: [String] {
        let known = Folder.names(in: folders.state).filter { isPlainName($0) && KeyFile.exists(folders.ledger($0)) }
        let configured = Folder.names(in: folders.configurations).filter { name in
            isPlainName(name) && !known.contains(name) && cluster(name).records.recoveredLedger() != nil
        }
        return (known + configured).sorted()
    }

    /// `wanted`: the inventory with which its files are compared; empty: the one in effect here.
    func observe(_ cluster: String, against wanted: String = "") throws(GRPCStatus) -> AgentPB.ObserveResponse {
        try checkName(cluster)
        return try self.cluster(cluster).observe(against: wanted)
    }

    func storedInventory(_ cluster: String) -> Inventory? { self.cluster(cluster).inventory }
    func ledger(_ cluster: String) throws(GRPCStatus) -> Ledger? { try self.cluster(cluster).records.ledger() }
    func lastOperation(_ cluster: String) -> AgentPB.Operation? { self.cluster(cluster).records.lastOperation() }
    /// Beside the data, but for a member that somebody else has set up: what is around its data is not Covey's.
    func identityFile(_ cluster: String, _ inventory: Inventory?) -> String {
        let isOwn = inventory?.hosts.first { $0.name == host.name }?.unit == nil
        return isOwn ? folders.data(cluster, inventory) + ".identity.json" : folders.records(cluster) + "/identity.json"
    }

    // MARK: Who may

    /// Decided by the name in the caller's certificate.
    static func isOperator(_ caller: String) -> Bool { caller == "operator" || caller.hasPrefix("operator:") }

    func denied(_ text: String) -> GRPCStatus { GRPCStatus(.permissionDenied, "\(host.name): \(text)") }

    func checkName(_ cluster: String) throws(GRPCStatus) {
        guard isPlainName(cluster) else { throw GRPCStatus(.invalidArgument, "\"\(cluster)\" is not a valid name for a cluster") }
    }

    func claim(_ request: AgentPB.ClaimRequest, by caller: String) throws(GRPCStatus) -> AgentPB.ClaimResponse {
        try checkName(request.cluster)
        return try cluster(request.cluster).claims.claim(request, by: caller)
    }

    func release(_ request: AgentPB.ReleaseRequest, by caller: String) throws(GRPCStatus) -> AgentPB.StepResponse {
        guard let header = request.header else { throw GRPCStatus(.invalidArgument, "the step request has no header") }
        try checkName(header.cluster)
        return try cluster(header.cluster).claims.release(request, header, by: caller)
    }

    // MARK: For everybody who works here

    /// Drills end the process here: COVEY_AGENT_CRASH=render/intent.
    func crashPoint(_ point: String) {
        guard let wanted = unsafe getenv("COVEY_AGENT_CRASH"), unsafe String(cString: wanted) == point else { return }
        kill(getpid(), SIGKILL)
    }

    /// The path as people on the host know it.
    func shown(_ path: String) -> Substring { path.dropFirst(folders.root.utf8.count) }

    func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value {
        do throws(Failure) { return try body() } catch {
            throw GRPCStatus(.failedPrecondition, "\(host.name): \(error)")
        }
    }

    /// Lets the server's user, and nobody else, read a file.
    func give(_ path: String) throws(GRPCStatus) {
        guard let owner = serverOwner else { return }
        try check(unsafe lchown(path, owner.user, owner.group), "chown", path)
    }

    func linkTarget(_ link: String) -> String { Self.target(of: link) }

    /// Empty when the path is not a link, or may not be read.
    static func target(of link: String) -> String {
        var buffer = [CChar](repeating: 0, count: 4096)
        let count = unsafe readlink(link, &buffer, buffer.count)
        guard count > 0 else { return "" }
        return String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    func pointLink(_ link: String, to target: String) throws(GRPCStatus) {
        let temporary = link + ".new"
        unsafe unlink(temporary)
        try check(unsafe symlink(target, temporary), "link", temporary)
        try check(unsafe rename(temporary, link), "rename", temporary)
        Folder.sync(of: link)
    }

    /// Checks the result of a system call.
    func check(_ result: Int32, _ what: String, _ path: String) throws(GRPCStatus) {
        if result != 0 { throw GRPCStatus(.failedPrecondition, "\(host.name): \(SystemError(what, path))") }
    }

    /// Finds an unused name that contains the time, so that a file never replaces an earlier one from the same second.
    static func freeMoment(_ now: Int64, _ paths: (Int64) -> [String]) -> Int64 {
        var moment = now
        while paths(moment).contains(where: KeyFile.exists) { moment += 1 }
        return moment
    }

    static func freePath(_ now: Int64, _ path: (Int64) -> String) -> String { path(freeMoment(now) { [path($0)] }) }
}

/// Looks after something that concerns the whole host.
protocol HostPart {
    var keeper: HostKeeper { get }
}

extension HostPart {
    var folders: AgentFolders { keeper.folders }
    var host: HostRecord { keeper.host }
    var backend: any ServiceBackend { keeper.backend }
    var now: Int64 { keeper.now }

    func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value { try keeper.perform(body) }
}
