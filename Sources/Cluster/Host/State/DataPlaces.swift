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

package struct DataPlaces: Sendable {
    var cluster: String
    package var data: String
    /// The folder of the log, if it is not in the data folder.
    var wal: String?
    /// Upstream's server runs on it.
    private var isEtcds: Bool
    private var promises: String
    private var tool: DataTool

    package init(_ cluster: String, _ host: HostKeeper) throws(GRPCStatus) {
        try host.checkName(cluster)
        guard let program = MemberProcess.installedProgram() else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name): the agent cannot find its own binary")
        }
        let (folders, inventory) = (host.folders, host.storedInventory(cluster))
        let isUnit = host.backend.name == "systemd"
        self.cluster = cluster
        data = folders.data(cluster, inventory)
        wal = inventory?.walDirectory.map { folders.root + $0 }
        isEtcds = inventory?.engine.program != nil
        promises = isUnit ? folders.root + HostFiles.promises(cluster) : folders.promises(cluster) + "/watermark"
        tool = DataTool(program: program, isUnit: isUnit)
    }

    package var member: String { data + "/member" }
    package var log: String { wal ?? member + "/wal" }
    package var founded: String { data + "/.founded" }
    package var foundedMember: String { founded + "/member" }
    /// For a log with a folder of its own: the place where it is made, and the place where it waits.
    package var newLog: String? { wal.map { $0 + "/.founded" } }
    package var foundedLog: String? { wal.map { $0 + ".founded" } }
    package func received(_ sha256: String) -> String { "\(data)/.received-\(sha256)" }
    package var folders: [String] { [data] + (wal.map { [$0] } ?? []) }

    // MARK: Work on it, which blocks

    package func inspect() -> Result<Remains, GRPCStatus> {
        guard FileSystem.exists(member), FileSystem.exists(log) else { return .failure(GRPCStatus(.notFound, "data directory is missing")) }
        let words = ["inspect", data, "-w", "json", "--ack-watermark-file", promises] + (wal.map { ["--wal-dir", $0] } ?? [])
        let answer = tool.run(words, writing: folders)
        guard answer.isGood else { return .failure(GRPCStatus(.dataLoss, answer.complaint)) }
        guard let json = try? JSONValue(parsing: answer.output), let remains = Remains(json) else {
            return .failure(GRPCStatus(.dataLoss, "data directory is unreadable"))
        }
        return .success(remains)
    }

    /// Creates the new data. Returns the error, or nil when it worked.
    package func make(_ order: FoundingOrder) -> String? {
        var source = data
        if let backup = order.backup {
            source = received(backup.sha256)
            do throws(PKIError) {
                guard try FileDigest.of(source).sha256 == backup.sha256 else {
                    return "the backup was corrupted in transfer; run covey op abort and start again"
                }
            } catch { return "\(error)" }
        }
        var words = [
            "snapshot", "restore", source, "--data-dir", founded, "--name", order.host, "--initial-cluster",
            "\(order.host)=\(order.peerURL)",
            "--initial-advertise-peer-urls", order.peerURL, "--initial-cluster-token", order.token,
        ]
        if let wal, let newLog {
            words += ["--wal-dir", newLog]
            if order.backup == nil { words += ["--source-wal-dir", wal] }
        }
        if order.bump > 0 { words += ["--bump-revision", String(order.bump), "--mark-compacted"] }
        if isEtcds { words.append("--for-etcd") }
        let answer = tool.run(words, writing: folders)
        return answer.isGood ? nil : answer.complaint
    }
}

extension DataPlaces {
    /// Packages of etcd close the folder above the data. Who may pass through it still sees nothing in it.
    static func openWay(to place: String, _ host: HostKeeper) throws(GRPCStatus) {
        guard host.serverOwner != nil, let slash = place.lastIndex(of: "/"), slash > place.startIndex else { return }
        let parent = String(place[..<slash])
        var status = stat()
        try host.check(unsafe stat(parent, &status), "stat", parent)
        guard status.st_mode & 0o001 == 0 else { return }
        try host.check(unsafe chmod(parent, status.st_mode & 0o7777 | 0o011), "chmod", parent)
    }
}

// MARK: The other engine's

extension DataPlaces {
    /// The engine whose data this is, judged by its files; empty when there is none.
    package var engine: String { DataFolder.engine(data) }

    /// An interrupted conversion, which `covey util` completes or reverts when it is called again.
    package var isHalfChanged: Bool { ["etcd", "covey"].contains { FileSystem.exists("\(data)/member.\($0).part") } }

    /// Returns nil when the data has that engine's format now.
    package func change(to engine: String) -> String? {
        let words = [engine == "covey" ? "import" : "export", data, "--in-place"] + (wal.map { ["--source-wal-dir", $0] } ?? [])
        let answer = tool.run(words, writing: folders)
        return answer.isGood ? nil : answer.complaint
    }
}

extension FoundingOrder {
    package var identity: LogIdentity { LogIdentity(member: member, cluster: cluster) }
}

extension DataPlaces {
    /// The new data is the member's.
    package func isInPlace(_ order: FoundingOrder) -> Bool { FileSystem.exists(member) && LogIdentity(log: log) == order.identity }

    /// The new data has been made, and waits.
    package func isMade(_ order: FoundingOrder) -> Bool {
        FileSystem.exists(foundedMember) && LogIdentity(log: foundedLog ?? foundedMember + "/wal") == order.identity
    }

    /// The new data is in place, but its log, which is elsewhere, still waits: a crash came between the two.
    package func isHalfInPlace(_ order: FoundingOrder) -> Bool {
        guard let foundedLog, !FileSystem.exists(foundedMember), FileSystem.exists(member) else { return false }
        return LogIdentity(log: foundedLog) == order.identity
    }
}

extension HostKeeper {
    package func mustBeDown(_ cluster: String) throws(GRPCStatus) {
        let state = try perform { () throws(BackendError) in try backend.state(cluster) }
        guard state.active == "inactive" || state.active == "failed" else {
            throw GRPCStatus(.failedPrecondition, "the server on \(host.name) is \(state.active); stop it before its data is changed")
        }
    }

    /// Creates a missing folder that the server may write to.
    package func makeDataFolder(_ path: String) throws(GRPCStatus) {
        guard !FileSystem.exists(path) else { return }
        try perform { () throws(SystemError) in
            try FileSystem.makeDirectories(String(path[..<(path.lastIndex(of: "/") ?? path.startIndex)]), mode: 0o755)
            try FileSystem.makeDirectories(path)
        }
        try give(path)
    }

    package func move(_ from: String, to: String) throws(GRPCStatus) {
        guard unsafe rename(from, to) == 0 else { throw GRPCStatus(.failedPrecondition, "\(host.name): \(SystemError("rename", from))") }
        try perform { () throws(SystemError) in try FileSystem.syncParent(of: to) }
    }
}
