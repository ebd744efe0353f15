// The directories of a member's data, and of the next timeline's data while it is being created:
//
//     /var/lib/covey/NAME/.received-SHA256     a backup that is being uploaded
//     /var/lib/covey/NAME/.founded/member      the staged data, complete or absent
//     /var/lib/covey/NAME/member               the member's data
//
// A separate write-ahead log is created in WAL/.founded, and then staged as WAL.founded.

import Advice
import AgentProtocol
import Crypto
import Formats
import IO
import Inventory
import JSON
import Linux
import RecoveryModel
import Rules

package struct MemberDataPaths: Sendable {

    package var data: String
    /// The directory of the log, if it is not in the data directory.
    var wal: String?
    /// Whose the data is, if an adopted unit runs the member. That unit also starts the next timeline.
    package let owner: OfflineToolRunner.Account?
    /// The inventory with which the server will be started.
    private let target: Inventory?
    private let formats: DataFormatSupport
    private var ackWatermarkFile: String
    private let environment: HostEnvironment
    private var disk: any Disk { environment.disk }
    /// The data that is inspected and copied: the member's, or a quarantine entry.
    private var source: (data: String, wal: String?)
    private let isSourceQuarantined: Bool
    /// An override may limit the server to an earlier version than the data's.
    private let isVersionPinned: Bool

    /// `quarantined` names a quarantine entry to read instead of the member's data.
    package init(_ machine: Machine, quarantined: String = "") throws(AgentError) {
        let (record, inventory, isUnit) = (try machine.record(), machine.inventory, machine.backend.name == "systemd")
        try DataMounts(machine).require(inventory)
        (data, wal) = (machine.paths.data(inventory), machine.paths.separateLog(inventory))
        (target, formats) = (record?.target.inventory ?? inventory, DataFormatSupport(machine))
        ackWatermarkFile =
            isUnit
            ? machine.paths.root + HostFileRenderer.ackWatermarkFile(machine.cluster) : machine.paths.ackWatermarkDirectory + "/watermark"
        environment = machine.environment
        owner = try AdoptedUnit(machine).dataOwner
        // Overrides that cannot be read are refused when the server's files are rendered.
        isVersionPinned = bestEffort { try LocalOverride.all(on: machine) }?.contains { $0.key == "compatibility-version" } == true
        isSourceQuarantined = !quarantined.isEmpty
        source = isSourceQuarantined ? try Quarantine(machine).open(quarantined, for: owner ?? machine.serverOwner) : (data, wal)
    }

    package var member: String { data + "/member" }
    package var log: String { wal ?? member + "/wal" }
    package var staging: String { data + "/.founded" }
    package var stagedMember: String { staging + "/member" }
    /// For a separate log: where it is created, and where it is staged.
    package var newLog: String? { wal.map { $0 + "/.founded" } }
    package var stagedLog: String? { wal.map { $0 + ".founded" } }
    private var sourceDirectories: [String] { [source.data] + (source.wal.map { [$0] } ?? []) }
    package func received(_ sha256: String) -> String { "\(data)/.received-\(sha256)" }
    package var directories: [String] { [data] + (wal.map { [$0] } ?? []) }

    // MARK: Work on it, which blocks

    package func inspect() -> Result<OfflineMemberState, AgentError> {
        guard disk.mayExist(source.data + "/member"), disk.mayExist(source.wal ?? source.data + "/member/wal") else {
            return .failure(AgentError(.refused, "data directory is missing"))
        }
        var words = ["inspect", source.data, "-w", "json"] + (source.wal.map { ["--wal-dir", $0] } ?? [])
        // The watermark belongs to the current member, and etcd keeps none.
        if !isSourceQuarantined, owner == nil { words += ["--ack-watermark-file", ackWatermarkFile] }
        let response = runTool(words, writing: sourceDirectories, as: owner)
        guard response.succeeded else { return .failure(AgentError(.refused, response.errorMessage)) }
        guard let json = try? JSONValue(parsing: response.output), let offlineState = OfflineMemberState(json) else {
            return .failure(AgentError(.refused, "data directory is unreadable"))
        }
        return .success(offlineState)
    }

    private func runTool(_ words: [String], writing directories: [String], as owner: OfflineToolRunner.Account?)
        -> OfflineToolRunner.Response
    {
        environment.programs.runOfflineTool(environment.packagedBinary, words, writing: directories, as: owner)
    }

    private func formatOption() throws(ReleaseError) -> String { "--data-format=\(try formats.formatForNewData(target))" }

    /// Creates the new data. Returns the error, or nil when it worked.
    package func stage(_ spec: ClusterRebuildSpec) -> String? {
        var source = source.data
        if let backup = spec.backup {
            source = received(backup.sha256)
            do throws(PKIError) {
                guard try disk.pki.digest(source).sha256 == backup.sha256 else {
                    return "the backup was corrupted in transfer; run \(Remedy.abort(operation: nil)) and start again"
                }
            } catch { return "\(error)" }
        }
        var words = [
            "snapshot", "restore", source, "--data-dir", staging, "--name", spec.host, "--initial-cluster",
            "\(spec.host)=\(spec.peerUrl)",
            "--initial-advertise-peer-urls", spec.peerUrl, "--initial-cluster-token", spec.token,
        ]
        if let newLog { words += ["--wal-dir", newLog] }
        if spec.backup == nil, let wal = self.source.wal { words += ["--source-wal-dir", wal] }
        if spec.bump > 0 { words += ["--bump-revision", String(spec.bump), "--mark-compacted"] }
        if isVersionPinned { words.append("--drop-cluster-version") }
        if spec.dropsLeases { words.append("--drop-leases") }
        do throws(ReleaseError) { words.append(target?.engine.binary != nil ? "--for-etcd" : try formatOption()) } catch {
            return "\(error)"
        }
        let response = runTool(words, writing: directories + (isSourceQuarantined ? sourceDirectories : []), as: owner)
        return response.succeeded ? nil : response.errorMessage
    }
}

// MARK: The other engine's

extension MemberDataPaths {
    /// The engine whose data this is, judged by its files; empty when there is none.
    package var engine: String { get throws(SystemError) { try DataDirectoryFormat.engine(data, on: disk) } }

    /// An interrupted conversion, which `covey util` completes or reverts when it is called again.
    package var isPartlyConverted: Bool { ["etcd", "covey"].contains { disk.mayExist("\(data)/member.\($0).part") } }

    /// Returns nil when the data has that engine's format now.
    package func convert(to engine: String) -> String? {
        var words = [engine == "covey" ? "import" : "export", data, "--in-place"] + (wal.map { ["--source-wal-dir", $0] } ?? [])
        do throws(ReleaseError) { if engine == "covey" { words.append(try formatOption()) } } catch { return "\(error)" }
        // By now the data belongs to the server's user.
        let response = runTool(words, writing: directories, as: nil)
        return response.succeeded ? nil : response.errorMessage
    }
}

extension MemberDataPaths {
    /// The new data is the member's.
    package func isActivated(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard try disk.exists(member) else { return false }
        return try WALMemberIdentity(log: log, on: disk) == spec.identity
    }

    /// The new data is complete, but not yet in place.
    package func isStaged(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard try disk.exists(stagedMember) else { return false }
        return try WALMemberIdentity(log: stagedLog ?? stagedMember + "/wal", on: disk) == spec.identity
    }

    /// The new data is in place, but its separate log is still staged, because a crash came between the two renames.
    package func isPartlyActivated(_ spec: ClusterRebuildSpec) throws(SystemError) -> Bool {
        guard let stagedLog, try !disk.exists(stagedMember), try disk.exists(member) else { return false }
        return try WALMemberIdentity(log: stagedLog, on: disk) == spec.identity
    }
}
