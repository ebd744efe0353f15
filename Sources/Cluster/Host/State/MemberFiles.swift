// Writes the files from which this host's member is started. They follow from the inventory, the ledger, and the settings that
// people have made for this host alone.

import Crypto
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import YAML

package struct MemberFiles: HostedClusterComponent {
    let hosted: HostedCluster

    package func makeDirectory() throws(GRPCStatus) {
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(directories.configuration(cluster), mode: 0o755) }
    }

    /// Only here is a member told to create a cluster. The ledger decides it, never the answers of other members.
    package func identity(_ ledger: Ledger) -> MemberIdentity {
        MemberIdentity(
            state: ledger.state == .pending ? .new : .existing, token: ledger.token, members: ledger.members.map { ($0.name, $0.peerURL) },
            clusterID: ledger.clusterID, memberID: ledger.members.first { $0.name == host.name }?.id ?? "")
    }

    /// The files from which this host's server is started; empty for a host that is not a member. `forNextStart`: they are about to be
    /// written, and not only compared.
    package func rendered(
        _ inventory: Inventory, _ me: Inventory.Host, _ ledger: Ledger, forNextStart: Bool = false
    ) throws(GRPCStatus) -> [RenderedFile] {
        guard ledger.members.contains(where: { $0.name == host.name }), inventory.adoptedUnit(of: host.name) == nil else { return [] }
        let own = try perform { () throws(LocalOverride.Refusal) in try localSettings() }
        let names = try upstreamNames(inventory, forNextStart: forNextStart)
        if backend.name == "systemd" {
            return HostFileRenderer.all(
                inventory, me, identity(ledger), binary: unitBinaryPath(),
                admission: hosted.admission.file(inventory, directories.admission),
                hasRevocations: true, own: own, names: names
            ).map { RenderedFile(path: directories.root + $0.path, text: $0.text) }
        }
        let places = MemberPaths(
            data: directories.data(inventory.name, inventory), wal: inventory.walDirectory.map { directories.root + $0 },
            tls: directories.tls(inventory.name), admission: hosted.admission.file(inventory, directories.admission),
            revocations: directories.configuration(inventory.name),
            ackWatermark: directories.ackWatermarkDirectory(inventory.name) + "/watermark",
            accessLog: directories.ackWatermarkDirectory(inventory.name) + "/access.log")
        var settings = ServerSettings(inventory, me, identity(ledger), places, names: names)
        settings.localOverrides = own
        return [
            RenderedFile(path: directories.configuration(inventory.name) + "/server.yaml", text: settings.configurationFile)
        ]
    }

    /// They depend on the release that is started next, and an installed program has to be asked for it. Who only compares goes by the
    /// file that is there: only later releases are given this setting.
    private func upstreamNames(_ inventory: Inventory, forNextStart: Bool) throws(GRPCStatus) -> EtcdFlagNaming {
        guard inventory.engine.binary != nil else { return .experimental }
        let version = forNextStart ? try nextVersion(inventory) : ""
        guard version.isEmpty else { return EtcdUpgradeCheck.hasStableFlagNames(version) ? .stable : .experimental }
        let settings = try perform { try OptionalFile.text(directories.configuration(cluster) + "/server.yaml") }
        return settings.contains("\ntls-min-version:") ? .stable : .experimental
    }

    /// Empty when the program does not say it.
    private func nextVersion(_ inventory: Inventory) throws(GRPCStatus) -> String {
        let release = try perform { try hosted.memberRelease.activeRelease().flatMap { try hostState.releases.release($0)?.manifest } }
        if let release, release.engine == "etcd" { return release.version }
        return inventory.installedBinary.map(hostState.checks.engineVersion) ?? ""
    }

    package func writeIfChanged(_ file: RenderedFile) throws(GRPCStatus) -> Bool {
        // A file that cannot be read is replaced, which repairs it or reports the error.
        if bestEffort({ try FileSystem.read(file.path) }) == Array(file.text.utf8) { return false }
        try perform { () throws(SystemError) in
            if let slash = file.path.lastIndex(of: "/") {
                try FileSystem.makeDirectories(String(file.path[..<slash]), mode: 0o755)
            }
            try FileSystem.write(Array(file.text.utf8), to: file.path, mode: 0o644)
        }
        return true
    }

    /// Folders that the unit does not create must exist and belong to the server before it starts.
    package func createDataDirectories(_ inventory: Inventory) throws(GRPCStatus) {
        let data = directories.data(inventory.name, inventory)
        let isOwn = inventory.dataDirectory != "/var/lib/covey/\(inventory.name)" || backend.name == "processes"
        let watermarkDirectories = backend.name == "processes" ? [directories.ackWatermarkDirectory(inventory.name)] : []
        let all = (isOwn ? [data] : []) + watermarkDirectories + (inventory.walDirectory.map { [directories.root + $0] } ?? [])
        for directory in all where try !hostState.exists(directory) {
            try perform { () throws(SystemError) in try FileSystem.makeDirectories(directory, mode: 0o755) }
            try perform { try FileSystem.setMode(directory, 0o700) }
            try hostState.chownToServer(directory)
            try MemberDataPaths.makeParentTraversable(to: directory, hostState)
        }
    }

    /// Written beside the rendered files, for `covey status` on the host.
    package func writeReconcileStatus(_ inventory: Inventory, _ path: String, _ status: ReconcileStatus) {
        guard inventory.hosts.contains(where: { $0.name == host.name }) else { return }
        let json = JSONValue.object([
            .init("file", .string(path)), .init("message", .string(status.message)),
            .init("needsOperator", .bool(status.needsOperator)), .init("isCoordinating", .bool(status.isCoordinating)),
            .init("isSettled", .bool(status.isSettled)),
        ])
        // Nothing depends on this file: the journal and STATUS= say the same.
        bestEffort {
            try makeDirectory()
            try FileSystem.write(Array(PrettyJSON.text(json).utf8), to: directories.reconcileStatusFile(inventory.name), mode: 0o644)
        }
    }

    /// In the order of the files' names; the last value counts.
    func localSettings() throws(LocalOverride.Refusal) -> [LocalOverride] {
        let directory = directories.localSettingsDirectory(cluster)
        var all: [LocalOverride] = []
        let names: [String]
        do throws(SystemError) { names = try FileSystem.namesIfExists(in: directory) } catch {
            throw LocalOverride.Refusal(description: "\(error)")
        }
        for name in names where name.hasSuffix(".yaml") && !name.hasPrefix(".") {
            let path = "\(directory)/\(name)"
            let bytes: [UInt8]
            do throws(SystemError) { bytes = try FileSystem.read(path) } catch { throw LocalOverride.Refusal(description: "\(error)") }
            let root: YAMLNode?
            do throws(YAMLError) { root = try YAMLNode.parse(bytes) } catch {
                throw LocalOverride.Refusal(description: "\(path):\(error.line): \(error.problem)")
            }
            all += try LocalOverride.read(path, root.map(InventoryFile.plain))
        }
        return LocalOverride.merge(all)
    }

    /// A file that the server would refuse is not written, because the member would be gone after its next start.
    package func checkSettings(_ inventory: Inventory, _ files: [RenderedFile]) throws(GRPCStatus) {
        guard inventory.engine.binary == nil, let file = files.first(where: { $0.path.hasSuffix("/server.yaml") }),
            let reason = hostState.validateConfiguration(Array(file.text.utf8))
        else { return }
        throw GRPCStatus(
            .failedPrecondition,
            "the server on \(host.name) would not start with its settings: \(reason). Correct the files in "
                + "\(directories.localSettingsDirectory(inventory.name)) on that host")
    }

    /// The files of this host, according to the inventory in effect.
    package func desiredFiles(forNextStart: Bool = false) throws(GRPCStatus) -> [RenderedFile] {
        guard let inventory = hosted.inventory, let ledger = try hosted.records.ledger(),
            let me = inventory.hosts.first(where: { $0.name == host.name })
        else { return [] }
        return try rendered(inventory, me, ledger, forNextStart: forNextStart)
    }

    /// After another program was chosen. The unit says whether there is a link, and each release of upstream's server has its names for
    /// settings. Before the first rendering there are no files.
    package func renderForRelease() throws(GRPCStatus) {
        if hosted.inventory?.engine.binary != nil {
            let files = try desiredFiles(forNextStart: true)
            hosted.server.recordRunningSettings(try perform { () throws(SupervisorError) in try backend.state(cluster) }, files)
            for file in files where file.path.hasSuffix("/server.yaml") && FileSystem.mayExist(file.path) { _ = try writeIfChanged(file) }
        }
        guard backend.name == "systemd", let inventory = hosted.inventory else { return }
        let file = HostFileRenderer.dropIn(inventory, binary: unitBinaryPath())
        guard try hostState.exists(directories.root + file.path) else { return }
        if try writeIfChanged(RenderedFile(path: directories.root + file.path, text: file.text)) {
            try perform { () throws(SupervisorError) in try backend.reload() }
        }
    }

    /// The link for the unit, if it exists.
    func unitBinaryPath() -> String? {
        hostState.linkTarget(directories.binaryLink(cluster)).isEmpty ? nil : "/etc/covey/\(cluster)/program"
    }
}
