// Everything an agent manages on its host: what concerns the whole host, and its clusters by name. Only one thread uses it.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Protobuf

package final class HostState {
    package let directories: AgentPaths
    package let host: HostRecord
    package let backend: any ServiceBackend
    /// Owner of what the server reads; nil where everything is one user's.
    var serverOwner: (user: UInt32, group: UInt32)?
    private var hosted: [String: HostedCluster] = [:]
    /// Who requested the current action; nil when it is the agent itself.
    package var caller: AuditCaller?
    /// The program installed on the host, and its state when it was last examined.
    package var packagedBinary = MemberProcess.installedBinary() ?? ""
    package var packageDigest = CachedFileDigest()
    /// Why a server would refuse a configuration file; nil when it would not.
    package var validateConfiguration: @Sendable ([UInt8]) -> String? = { _ in nil }
    /// The renewal of the agent's own certificate.
    var identityRenewal = RenewalState()
    /// Makes a handshake with the agent's own port, which another thread serves.
    var verifyAgentCertificate: (AgentPaths, HostRecord, String) -> String? = AgentCertificateManager.verificationFailure
    /// The inventory file on this host, and what the agent does about it; nil when it follows none.
    package var hostInventory: InventoryWatcher?
    package var reconcileStatus = ReconcileStatus()
    package let fileErrors = FileErrorLog()

    /// Seconds since 1970.
    private let time: () -> Int64

    package init(
        _ directories: AgentPaths, _ host: HostRecord, _ backend: any ServiceBackend,
        time: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }
    ) {
        self.directories = directories
        self.time = time
        self.host = host
        self.backend = backend
        serverOwner = geteuid() == 0 && backend.name == "systemd" ? SystemAccount.ids("covey") : nil
    }

    package var now: Int64 { time() }
    package var releases: ReleaseStore { ReleaseStore(directories.versions, BinarySandbox(backend)) }

    // These belong to the host and not to a cluster.
    package var identity: AgentCertificateManager { AgentCertificateManager(hostState: self) }
    package var peerAllowlist: PeerAgentAllowlist { PeerAgentAllowlist(hostState: self) }
    package var checks: PreflightChecks { PreflightChecks(hostState: self) }

    // MARK: Clusters

    /// Works for unknown clusters, too. Call `checkName` first when the name comes from outside.
    package func cluster(_ name: String) -> HostedCluster {
        if let known = hosted[name] { return known }
        let new = HostedCluster(name, self)
        hosted[name] = new
        return new
    }

    /// The clusters of which this host has records.
    package var clusters: [String] {
        let known = fileErrors.reporting(else: []) { try directories.subdirectories(of: directories.state) }.filter {
            FileSystem.mayExist(directories.ledger($0))
        }
        let configured = fileErrors.reporting(else: []) { try directories.subdirectories(of: directories.configurations) }.filter { name in
            !known.contains(name) && fileErrors.reporting(else: false) { try cluster(name).records.recoveredLedger() != nil }
        }
        return (known + configured).sorted()
    }

    /// `wanted`: the inventory with which its files are compared; empty: the one in effect here.
    package func observe(_ cluster: String, against wanted: String = "") throws(GRPCStatus) -> AgentPB.ObserveResponse {
        try checkName(cluster)
        return try self.cluster(cluster).observe(against: wanted)
    }

    package func storedInventory(_ cluster: String) -> Inventory? { self.cluster(cluster).inventory }
    package func ledger(_ cluster: String) throws(GRPCStatus) -> Ledger? { try self.cluster(cluster).records.ledger() }
    /// For display and monitoring: an unreadable record is reported and gives nil. Decisions use `HostClusterRecords.lastOperation`.
    package func lastOperation(_ cluster: String) -> AgentPB.Operation? {
        fileErrors.reporting(else: nil) { try self.cluster(cluster).records.lastOperation() }
    }
    /// Beside the data, but for a member that somebody else has set up: what is around its data is not Covey's.
    package func identityFile(_ cluster: String, _ inventory: Inventory?) -> String {
        let isOwn = inventory?.hosts.first { $0.name == host.name }?.unit == nil
        return isOwn ? directories.data(cluster, inventory) + ".identity.json" : directories.records(cluster) + "/identity.json"
    }

    // MARK: Who may

    /// Decided by the name in the caller's certificate.
    package static func isOperator(_ caller: String) -> Bool { caller == "operator" || caller.hasPrefix("operator:") }

    package func denied(_ text: String) -> GRPCStatus { GRPCStatus(.permissionDenied, "\(host.name): \(text)") }

    package func checkName(_ cluster: String) throws(GRPCStatus) {
        guard isPlainName(cluster) else { throw GRPCStatus(.invalidArgument, "\"\(cluster)\" is not a valid name for a cluster") }
    }

    package func acquireLock(_ request: AgentPB.AcquireLockRequest, by caller: String) throws(GRPCStatus) -> AgentPB.AcquireLockResponse {
        try checkName(request.cluster)
        return try cluster(request.cluster).operationLock.acquire(request, by: caller)
    }

    package func releaseLock(_ request: AgentPB.ReleaseLockRequest, by caller: String) throws(GRPCStatus) -> AgentPB.StepResponse {
        guard let header = request.header else { throw GRPCStatus(.invalidArgument, "the step request has no header") }
        try checkName(header.cluster)
        return try cluster(header.cluster).operationLock.release(request, header, by: caller)
    }

    // MARK: For everybody who works here

    /// Drills end the process here: COVEY_AGENT_CRASH=render/intent.
    package func crashPoint(_ point: String) {
        guard let wanted = unsafe getenv("COVEY_AGENT_CRASH"), unsafe String(cString: wanted) == point else { return }
        kill(getpid(), SIGKILL)
    }

    /// The path as people on the host know it.
    package func displayPath(_ path: String) -> Substring { path.dropFirst(directories.root.utf8.count) }

    package func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value {
        do throws(Failure) { return try body() } catch {
            throw GRPCStatus(.failedPrecondition, "\(host.name): \(error)")
        }
    }

    /// Lets the server's user, and nobody else, read a file.
    package func chownToServer(_ path: String) throws(GRPCStatus) {
        guard let owner = serverOwner else { return }
        try perform { try FileSystem.setOwner(path, user: owner.user, group: owner.group) }
    }

    /// Empty if the path is not a link. An error is reported, and also gives an empty result.
    package func linkTarget(_ link: String) -> String { fileErrors.reporting(else: "") { try FileSystem.linkTarget(link) } }

    package func pointLink(_ link: String, to target: String) throws(GRPCStatus) {
        let temporary = link + ".new"
        try perform {
            try FileSystem.remove(temporary)
            try FileSystem.makeSymbolicLink(temporary, to: target)
            try FileSystem.rename(temporary, to: link)
            try FileSystem.syncParent(of: link)
        }
    }

    package func exists(_ path: String) throws(GRPCStatus) -> Bool { try perform { try FileSystem.exists(path) } }

    /// Finds an unused name that contains the time, so that a file never replaces an earlier one from the same second.
    package static func unusedTimestamp(_ now: Int64, _ paths: (Int64) -> [String]) -> Int64 {
        var moment = now
        // If a path cannot be checked, creating it fails too and reports why.
        while paths(moment).contains(where: FileSystem.isAccessible) { moment += 1 }
        return moment
    }

    package static func unusedPath(_ now: Int64, _ path: (Int64) -> String) -> String { path(unusedTimestamp(now) { [path($0)] }) }
}

extension AgentPaths {
    /// The subdirectories whose names could be those of clusters. One that cannot be examined is included.
    func subdirectories(of directory: String) throws(SystemError) -> [String] {
        try FileSystem.namesIfExists(in: directory).filter { name in
            isPlainName(name) && bestEffort { try FileSystem.isDirectory("\(directory)/\(name)") } != false
        }
    }
}

/// Looks after something that concerns the whole host.
protocol HostStateComponent {
    var hostState: HostState { get }
}

extension HostStateComponent {
    var directories: AgentPaths { hostState.directories }
    var host: HostRecord { hostState.host }
    var backend: any ServiceBackend { hostState.backend }
    var now: Int64 { hostState.now }

    func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value { try hostState.perform(body) }
}
