// The host that the agent runs on: its identity, paths, supervisor and clock, and the file operations that all parts share. It knows none
// of those parts. Like them, it is used only on the host's actor.

import AgentProtocol
import Crypto
import Glibc
import IO
import Inventory
import Linux
import Operations
import Rules

package final class Machine {
    package let host: HostRecord
    package let paths: ClusterPaths
    package let backend: any ServiceBackend
    package let environment: HostEnvironment
    package let fileErrors: FileErrorLog
    package let parsedFiles: ParsedFileCache
    /// Nil if everything runs as one user.
    package var serverAccount: ServerAccount?
    package var packagedBinary: String
    private var cachedPackageDigest = CachedFileDigest()
    private var cachedReleaseDigest = CachedFileDigest()
    /// Returns why a server would refuse a configuration file, or nil.
    package var validateConfiguration: @Sendable ([UInt8]) -> String? = { _ in nil }
    /// Nil if the agent follows no inventory file.
    package var inventoryFile: InventoryWatcher?
    /// The record that `RecordAcceptor` holds, or why it cannot be read.
    package var recordState: Result<ClusterRecord?, AgentError> = .success(nil)

    package init(_ directories: AgentPaths, _ host: HostRecord, _ backend: any ServiceBackend, _ environment: HostEnvironment) {
        paths = directories[host.cluster]
        self.host = host
        self.backend = backend
        self.environment = environment
        fileErrors = FileErrorLog(environment.runtime, environment.events)
        parsedFiles = ParsedFileCache(environment.disk)
        serverAccount = environment.serverAccount
        packagedBinary = environment.packagedBinary
    }

    package var name: String { host.name }
    package var cluster: String { host.cluster }
    package var disk: any Disk { environment.disk }
    package var pki: PKIFileSystem { environment.disk.pki }
    package var runtime: any HostRuntime { environment.runtime }
    /// Seconds since 1970.
    package var now: Int64 { runtime.now }
    /// The SHA-256 of the packaged binary; empty if it cannot be read.
    package var packageDigest: String { cachedPackageDigest.of(packagedBinary, on: disk) }
    /// Like `packageDigest`, for the binary with which the member is started.
    func releaseDigest(at path: String) -> String { cachedReleaseDigest.of(path, on: disk) }

    // MARK: The record and the inventory

    /// Nil only if the host has never had a record.
    package func record() throws(AgentError) -> ClusterRecord? { try recordState.get() }

    /// For monitoring: also nil if the record is unreadable, which Observe reports as `recordProblem`.
    package var knownRecord: ClusterRecord? { if case .success(let record) = recordState { record } else { nil } }

    /// The inventory from which the files were rendered. Nil before the first rendering, or if the file is damaged, which is reported.
    package var renderedInventory: Inventory? {
        fileErrors.reporting(else: nil) {
            try disk.readIfExists(paths.inventory).map { try parsedFiles.inventory($0, from: paths.inventory) }
        }
    }

    /// The inventory that says where the member's data and ports are.
    package var inventory: Inventory? { renderedInventory ?? knownRecord?.target.inventory }

    package func entry(in inventory: Inventory) throws(AgentError) -> Inventory.Host {
        if let entry = inventory.hosts.first(where: { $0.name == name }) { return entry }
        throw AgentError(.refused, "this host (\(name)) is not in the inventory")
    }

    // MARK: The server

    package func unit() throws(AgentError) -> AgentPB.UnitState { try perform { try backend.state(cluster) } }

    package func requireServerStopped() throws(AgentError) {
        let state = try unit().active
        guard state == "inactive" || state == "failed" else {
            throw AgentError(.refused, "the server on \(name) is \(state); stop it before its data is changed")
        }
        // A server may also run under a unit that the agent does not know. These are the locks of Covey and of etcd.
        for path in ["/member/lock", "/member/snap/db"].map({ paths.data(inventory) + $0 }) where try exists(path) {
            guard try perform({ try disk.isLocked(path) }) else { continue }
            throw AgentError(.refused, "the server's unit on \(name) is stopped, but another process has locked \(displayPath(path))")
        }
    }

    // MARK: Errors and events

    package func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(AgentError) -> Value {
        do throws(Failure) { return try body() } catch { throw error as? AgentError ?? AgentError(.failed, "\(name): \(error)") }
    }

    package func denied(_ text: String) -> AgentError { AgentError(.denied, "\(name): \(text)") }

    package func emit(_ event: HostEvent) { environment.events.record(event, on: name, of: cluster) }

    package func warn(_ text: String) { environment.events.warn(text) }

    package func crashPoint(_ point: String) { runtime.crashPoint(point) }

    // MARK: Files

    /// The path without the agent's root.
    package func displayPath(_ path: String) -> Substring { path.dropFirst(paths.root.utf8.count) }

    package func exists(_ path: String) throws(AgentError) -> Bool { try perform { try disk.exists(path) } }

    /// Empty if the path is not a link. An error is reported, and also gives an empty result.
    package func linkTarget(_ link: String) -> String { fileErrors.reporting(else: "") { try disk.linkTarget(link) } }

    package func pointLink(_ link: String, to target: String) throws(AgentError) { try perform { try disk.pointLink(link, to: target) } }

    package func move(_ from: String, to: String) throws(AgentError) { try perform { try disk.rename(from, to: to) } }

    package func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(AgentError) {
        try perform { try disk.write(bytes, to: path, mode: mode) }
    }

    package func makeConfigurationDirectory() throws(AgentError) {
        try perform { try disk.makeDirectories(paths.configuration, mode: 0o755) }
    }

    /// The server's user and group, for checks. It is also nil while the account is missing, which `InstallationCheck` reports.
    package var serverOwner: (user: UInt32, group: UInt32)? { serverAccount?.find() }

    package func chownToServer(_ path: String, runningAs account: (user: UInt32, group: UInt32)? = nil) throws(AgentError) {
        guard let owner = try perform({ try account ?? serverAccount?.require() }) else { return }
        try perform { try disk.setOwner(path, user: owner.user, group: owner.group) }
    }

    /// Creates a directory that the server may write to, unless it exists.
    package func makeDataDirectory(_ path: String, for account: (user: UInt32, group: UInt32)? = nil) throws(AgentError) {
        guard try !exists(path) else { return }
        try perform {
            try disk.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
            try disk.makeDirectories(path)
        }
        try chownToServer(path, runningAs: account)
    }

    /// Only for a parent that is Covey's own, because search permission exposes the files whose names can be guessed.
    func makeParentTraversable(of path: String) throws(AgentError) {
        guard let serverAccount else { return }
        try perform {
            let parent = FileSystem.parent(of: path)
            let status = try disk.status(parent)
            guard status.mode & 0o001 == 0, status.user != serverOwner?.user, try !serverAccount.hasFurtherAccess(parent) else { return }
            try disk.setMode(parent, status.mode & 0o7777 | 0o011)
        }
    }
}
