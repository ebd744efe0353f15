// The folders of a member's current data, and of the next incarnation's data while it is being made:
//
//     /var/lib/covey/NAME/.received-SHA256     a backup on its way
//     /var/lib/covey/NAME/.founded/member      new data, whole or not there
//     /var/lib/covey/NAME/member               in its place
//
// A log with a folder of its own is made there, in WAL/.founded, and then waits beside it as WAL.founded.

import Crypto
import Formats
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import Recovery

package struct MemberDataPaths: Sendable {
    var cluster: String
    package var data: String
    /// The folder of the log, if it is not in the data folder.
    var wal: String?
    /// Upstream's server runs on it.
    private var isEtcdFormat: Bool
    private var ackWatermarkFile: String
    private var tool: OfflineToolRunner

    package init(_ cluster: String, _ host: HostState) throws(GRPCStatus) {
        try host.checkName(cluster)
        guard let binary = MemberProcess.installedBinary() else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name): the agent cannot find its own binary")
        }
        let (directories, inventory) = (host.directories, host.storedInventory(cluster))
        let isUnit = host.backend.name == "systemd"
        self.cluster = cluster
        data = directories.data(cluster, inventory)
        wal = inventory?.walDirectory.map { directories.root + $0 }
        isEtcdFormat = inventory?.engine.binary != nil
        ackWatermarkFile =
            isUnit
            ? directories.root + HostFileRenderer.ackWatermarkFile(cluster) : directories.ackWatermarkDirectory(cluster) + "/watermark"
        tool = OfflineToolRunner(binary: binary, isUnit: isUnit)
    }

    package var member: String { data + "/member" }
    package var log: String { wal ?? member + "/wal" }
    package var staging: String { data + "/.founded" }
    package var stagedMember: String { staging + "/member" }
    /// For a log with a folder of its own: the place where it is made, and the place where it waits.
    package var newLog: String? { wal.map { $0 + "/.founded" } }
    package var stagedLog: String? { wal.map { $0 + ".founded" } }
    package func received(_ sha256: String) -> String { "\(data)/.received-\(sha256)" }
    package var directories: [String] { [data] + (wal.map { [$0] } ?? []) }

    // MARK: Work on it, which blocks

    package func inspect() -> Result<OfflineMemberState, GRPCStatus> {
        guard FileSystem.mayExist(member), FileSystem.mayExist(log) else {
            return .failure(GRPCStatus(.notFound, "data directory is missing"))
        }
        let words = ["inspect", data, "-w", "json", "--ack-watermark-file", ackWatermarkFile] + (wal.map { ["--wal-dir", $0] } ?? [])
        let response = tool.run(words, writing: directories)
        guard response.succeeded else { return .failure(GRPCStatus(.dataLoss, response.errorMessage)) }
        guard let json = try? JSONValue(parsing: response.output), let offlineState = OfflineMemberState(json) else {
            return .failure(GRPCStatus(.dataLoss, "data directory is unreadable"))
        }
        return .success(offlineState)
    }

    /// Creates the new data. Returns the error, or nil when it worked.
    package func stage(_ spec: ClusterRebuildSpec) -> String? {
        var source = data
        if let backup = spec.backup {
            source = received(backup.sha256)
            do throws(PKIError) {
                guard try FileDigest.of(source).sha256 == backup.sha256 else {
                    return "the backup was corrupted in transfer; run covey op abort and start again"
                }
            } catch { return "\(error)" }
        }
        var words = [
            "snapshot", "restore", source, "--data-dir", staging, "--name", spec.host, "--initial-cluster",
            "\(spec.host)=\(spec.peerURL)",
            "--initial-advertise-peer-urls", spec.peerURL, "--initial-cluster-token", spec.token,
        ]
        if let wal, let newLog {
            words += ["--wal-dir", newLog]
            if spec.backup == nil { words += ["--source-wal-dir", wal] }
        }
        if spec.bump > 0 { words += ["--bump-revision", String(spec.bump), "--mark-compacted"] }
        if isEtcdFormat { words.append("--for-etcd") }
        let response = tool.run(words, writing: directories)
        return response.succeeded ? nil : response.errorMessage
    }
}

extension MemberDataPaths {
    /// Packages of etcd close the folder above the data. Who may pass through it still sees nothing in it.
    static func makeParentTraversable(to place: String, _ host: HostState) throws(GRPCStatus) {
        guard host.serverOwner != nil, let slash = place.lastIndex(of: "/"), slash > place.startIndex else { return }
        let parent = String(place[..<slash])
        let status = try host.perform { try FileSystem.status(parent) }
        guard status.mode & 0o001 == 0 else { return }
        try host.perform { try FileSystem.setMode(parent, status.mode & 0o7777 | 0o011) }
    }
}

// MARK: The other engine's

extension MemberDataPaths {
    /// The engine whose data this is, judged by its files; empty when there is none.
    package var engine: String { get throws(SystemError) { try DataDirectoryFormat.engine(data) } }

    /// An interrupted conversion, which `covey util` completes or reverts when it is called again.
    package var isPartlyConverted: Bool { ["etcd", "covey"].contains { FileSystem.mayExist("\(data)/member.\($0).part") } }

    /// Returns nil when the data has that engine's format now.
    package func convert(to engine: String) -> String? {
        let words = [engine == "covey" ? "import" : "export", data, "--in-place"] + (wal.map { ["--source-wal-dir", $0] } ?? [])
        let response = tool.run(words, writing: directories)
        return response.succeeded ? nil : response.errorMessage
    }
}

extension ClusterRebuildSpec {
    package var identity: WALMemberIdentity { WALMemberIdentity(member: member, cluster: cluster) }
}

extension MemberDataPaths {
    /// The new data is the member's.
    package func isActivated(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard try FileSystem.exists(member) else { return false }
        return try WALMemberIdentity(log: log) == spec.identity
    }

    /// The new data has been made, and waits.
    package func isStaged(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard try FileSystem.exists(stagedMember) else { return false }
        return try WALMemberIdentity(log: stagedLog ?? stagedMember + "/wal") == spec.identity
    }

    /// The new data is in place, but its log, which is elsewhere, still waits: a crash came between the two.
    package func isPartlyActivated(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard let stagedLog, try !FileSystem.exists(stagedMember), try FileSystem.exists(member) else { return false }
        return try WALMemberIdentity(log: stagedLog) == spec.identity
    }
}

extension HostState {
    package func requireServerStopped(_ cluster: String) throws(GRPCStatus) {
        let state = try perform { () throws(SupervisorError) in try backend.state(cluster) }
        guard state.active == "inactive" || state.active == "failed" else {
            throw GRPCStatus(.failedPrecondition, "the server on \(host.name) is \(state.active); stop it before its data is changed")
        }
    }

    /// Creates a missing folder that the server may write to.
    package func makeDataDirectory(_ path: String) throws(GRPCStatus) {
        guard try !exists(path) else { return }
        try perform { () throws(SystemError) in
            try FileSystem.makeDirectories(String(path[..<(path.lastIndex(of: "/") ?? path.startIndex)]), mode: 0o755)
            try FileSystem.makeDirectories(path)
        }
        try chownToServer(path)
    }

    package func move(_ from: String, to: String) throws(GRPCStatus) {
        try perform { try FileSystem.rename(from, to: to) }
        try perform { () throws(SystemError) in try FileSystem.syncParent(of: to) }
    }
}
