// The host that the agent runs on: its identity, paths, supervisor and clock, and the file operations that all parts share. It knows none
// of those parts. Like them, it is used only on the host's actor.

import AgentCore
import AgentProtocol
import ClusterIO
import Glibc
import Inventory
import Linux
import Planner

package final class Machine {
    package let host: HostRecord
    package let paths: ClusterPaths
    package let backend: any ServiceBackend
    package let fileErrors = FileErrorLog()
    let parsedFiles = ParsedFileCache()
    /// The server's user and group; nil if everything runs as one user.
    var serverOwner: (user: UInt32, group: UInt32)?
    package var packagedBinary = MemberProcess.installedBinary() ?? ""
    package var packageDigest = CachedFileDigest()
    /// Returns why a server would refuse a configuration file, or nil.
    package var validateConfiguration: @Sendable ([UInt8]) -> String? = { _ in nil }
    /// Nil if the agent follows no inventory file.
    package var inventoryFile: InventoryWatcher?
    /// The record that `RecordAcceptor` holds, or why it cannot be read.
    package var recordState: Result<ClusterRecord?, AgentError> = .success(nil)
    private let time: () -> Int64

    /// `time` returns seconds since 1970.
    package init(
        _ directories: AgentPaths, _ host: HostRecord, _ backend: any ServiceBackend,
        time: @escaping () -> Int64 = { Int64(Clock.wall() / 1_000_000_000) }
    ) {
        (paths, self.host, self.backend, self.time) = (directories[host.cluster], host, backend, time)
        serverOwner = geteuid() == 0 && backend.name == "systemd" ? SystemAccount.ids("covey") : nil
    }

    package var name: String { host.name }
    package var cluster: String { host.cluster }
    package var now: Int64 { time() }

    // MARK: The record and the inventory

    /// Nil only if the host has never had a record.
    package func record() throws(AgentError) -> ClusterRecord? { try recordState.get() }

    /// For monitoring: also nil if the record is unreadable, which Observe reports as `recordProblem`.
    package var knownRecord: ClusterRecord? { if case .success(let record) = recordState { record } else { nil } }

    /// The inventory from which the files were rendered. Nil before the first rendering, or if the file is damaged, which is reported.
    package var renderedInventory: Inventory? {
        fileErrors.reporting(else: nil) {
            try FileSystem.readIfExists(paths.inventory).map { try parsedFiles.inventory($0, from: paths.inventory) }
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
    }

    // MARK: Errors and events

    package func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(AgentError) -> Value {
        do throws(Failure) { return try body() } catch { throw error as? AgentError ?? AgentError(.failed, "\(name): \(error)") }
    }

    package func denied(_ text: String) -> AgentError { AgentError(.denied, "\(name): \(text)") }

    package func emit(_ event: HostEvent) { event.emit(on: name, of: cluster) }

    /// Drills kill the process here, for example with COVEY_AGENT_CRASH=render/intent.
    package func crashPoint(_ point: String) {
        guard let wanted = unsafe getenv("COVEY_AGENT_CRASH"), unsafe String(cString: wanted) == point else { return }
        kill(getpid(), SIGKILL)
    }

    // MARK: Files

    /// The path without the agent's root.
    package func displayPath(_ path: String) -> Substring { path.dropFirst(paths.root.utf8.count) }

    package func exists(_ path: String) throws(AgentError) -> Bool { try perform { try FileSystem.exists(path) } }

    /// Empty if the path is not a link. An error is reported, and also gives an empty result.
    package func linkTarget(_ link: String) -> String { fileErrors.reporting(else: "") { try FileSystem.linkTarget(link) } }

    package func pointLink(_ link: String, to target: String) throws(AgentError) {
        try perform {
            try FileSystem.remove(link + ".new")
            try FileSystem.makeSymbolicLink(link + ".new", to: target)
        }
        try move(link + ".new", to: link)
    }

    package func move(_ from: String, to: String) throws(AgentError) {
        try perform {
            try FileSystem.rename(from, to: to)
            try FileSystem.syncParent(of: to)
        }
    }

    package func writeDurably(_ bytes: [UInt8], to path: String, mode: UInt32) throws(AgentError) {
        try perform {
            try FileSystem.write(bytes, to: path, mode: mode)
            try FileSystem.syncParent(of: path)
        }
    }

    package func makeConfigurationDirectory() throws(AgentError) {
        try perform { try FileSystem.makeDirectories(paths.configuration, mode: 0o755) }
    }

    package func chownToServer(_ path: String) throws(AgentError) {
        guard let owner = serverOwner else { return }
        try perform { try FileSystem.setOwner(path, user: owner.user, group: owner.group) }
    }

    /// Creates a directory that the server may write to, unless it exists.
    package func makeDataDirectory(_ path: String) throws(AgentError) {
        guard try !exists(path) else { return }
        try perform {
            try FileSystem.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
            try FileSystem.makeDirectories(path)
        }
        try chownToServer(path)
    }

    /// etcd's packages close the directory above the data. Search permission does not reveal its entries.
    func makeParentTraversable(of path: String) throws(AgentError) {
        guard serverOwner != nil else { return }
        try perform {
            let parent = FileSystem.parent(of: path)
            let mode = try FileSystem.status(parent).mode
            if mode & 0o001 == 0 { try FileSystem.setMode(parent, mode & 0o7777 | 0o011) }
        }
    }
}
