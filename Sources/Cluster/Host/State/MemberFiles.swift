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

package struct MemberFiles: ClusterPart {
    let hosted: HostedCluster

    package func makeFolder() throws(GRPCStatus) {
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(folders.configuration(cluster), mode: 0o755) }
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
        guard ledger.members.contains(where: { $0.name == host.name }), inventory.foreignUnit(of: host.name) == nil else { return [] }
        let own = try perform { () throws(OwnSetting.Refusal) in try ownSettings() }
        let names = upstreamNames(inventory, forNextStart: forNextStart)
        if backend.name == "systemd" {
            return HostFiles.all(
                inventory, me, identity(ledger), program: unitProgram(), admission: hosted.admission.file(inventory, folders.admission),
                hasRevocations: true, own: own, names: names
            ).map { RenderedFile(path: folders.root + $0.path, text: $0.text) }
        }
        let places = MemberFolders(
            data: folders.data(inventory.name, inventory), wal: inventory.walDirectory.map { folders.root + $0 },
            tls: folders.tls(inventory.name), admission: hosted.admission.file(inventory, folders.admission),
            revocations: folders.configuration(inventory.name), promises: folders.promises(inventory.name) + "/watermark",
            accessLog: folders.promises(inventory.name) + "/access.log")
        var settings = ServerSettings(inventory, me, identity(ledger), places, names: names)
        settings.own = own
        return [
            RenderedFile(path: folders.configuration(inventory.name) + "/server.yaml", text: settings.configurationFile)
        ]
    }

    /// They depend on the release that is started next, and an installed program has to be asked for it. Who only compares goes by the
    /// file that is there: only later releases are given this setting.
    private func upstreamNames(_ inventory: Inventory, forNextStart: Bool) -> UpstreamNames {
        guard inventory.engine.program != nil else { return .experimental }
        let version = forNextStart ? nextVersion(inventory) : ""
        guard version.isEmpty else { return EtcdStep.hasSettledNames(version) ? .settled : .experimental }
        return RecordFile.text(folders.configuration(cluster) + "/server.yaml").contains("\ntls-min-version:") ? .settled : .experimental
    }

    /// Empty when the program does not say it.
    private func nextVersion(_ inventory: Inventory) -> String {
        let slot = hosted.program.activeSlot().flatMap { keeper.slots.slot($0)?.manifest }
        if let slot, slot.engine == "etcd" { return slot.version }
        return inventory.installedProgram.map(keeper.checks.engineVersion) ?? ""
    }

    package func put(_ file: RenderedFile) throws(GRPCStatus) -> Bool {
        if let there = try? FileSystem.read(file.path), there == Array(file.text.utf8) { return false }
        try perform { () throws(SystemError) in
            if let slash = file.path.lastIndex(of: "/") {
                try FileSystem.makeDirectories(String(file.path[..<slash]), mode: 0o755)
            }
            try FileSystem.write(Array(file.text.utf8), to: file.path, mode: 0o644)
        }
        return true
    }

    /// Folders that the unit does not create must exist and belong to the server before it starts.
    package func makeOwnFolders(_ inventory: Inventory) throws(GRPCStatus) {
        let data = folders.data(inventory.name, inventory)
        let isOwn = inventory.dataDirectory != "/var/lib/covey/\(inventory.name)" || backend.name == "processes"
        let promises = backend.name == "processes" ? [folders.promises(inventory.name)] : []
        let all = (isOwn ? [data] : []) + promises + (inventory.walDirectory.map { [folders.root + $0] } ?? [])
        for folder in all where !FileSystem.exists(folder) {
            try perform { () throws(SystemError) in try FileSystem.makeDirectories(folder, mode: 0o755) }
            try keeper.check(unsafe chmod(folder, 0o700), "chmod", folder)
            try keeper.give(folder)
            try DataPlaces.openWay(to: folder, keeper)
        }
    }

    /// Written beside the rendered files, for `covey status` on the host.
    package func leaveNews(_ inventory: Inventory, _ path: String, _ news: ConvergenceNews) {
        guard inventory.hosts.contains(where: { $0.name == host.name }) else { return }
        let json = JSONValue.object([
            .init("file", .string(path)), .init("news", .string(news.news)),
            .init("needsOperator", .bool(news.needsOperator)), .init("isConducting", .bool(news.isConducting)),
            .init("isSettled", .bool(news.isSettled)),
        ])
        // Nothing depends on this file: the journal and STATUS= say the same.
        try? makeFolder()
        try? FileSystem.write(
            Array(PrettyJSON.text(json).utf8), to: folders.convergenceNews(inventory.name), mode: 0o644)
    }

    /// In the order of the files' names; the last value counts.
    func ownSettings() throws(OwnSetting.Refusal) -> [OwnSetting] {
        let folder = folders.ownSettings(cluster)
        var all: [OwnSetting] = []
        for name in FileSystem.namesIfReadable(in: folder) where name.hasSuffix(".yaml") && !name.hasPrefix(".") {
            let path = "\(folder)/\(name)"
            let bytes: [UInt8]
            do throws(SystemError) { bytes = try FileSystem.read(path) } catch { throw OwnSetting.Refusal(description: "\(error)") }
            let root: YAMLNode?
            do throws(YAMLError) { root = try YAMLNode.parse(bytes) } catch {
                throw OwnSetting.Refusal(description: "\(path):\(error.line): \(error.problem)")
            }
            all += try OwnSetting.read(path, root.map(InventoryFile.plain))
        }
        return OwnSetting.merge(all)
    }

    /// A file that the server would refuse is not written, because the member would be gone after its next start.
    package func checkSettings(_ inventory: Inventory, _ files: [RenderedFile]) throws(GRPCStatus) {
        guard inventory.engine.program == nil, let file = files.first(where: { $0.path.hasSuffix("/server.yaml") }),
            let reason = keeper.refusal(Array(file.text.utf8))
        else { return }
        throw GRPCStatus(
            .failedPrecondition,
            "the server on \(host.name) would not start with its settings: \(reason). Correct the files in "
                + "\(folders.ownSettings(inventory.name)) on that host")
    }

    /// The files of this host, according to the inventory in effect.
    package func wantedFiles(forNextStart: Bool = false) throws(GRPCStatus) -> [RenderedFile] {
        guard let inventory = hosted.inventory, let ledger = try hosted.records.ledger(),
            let me = inventory.hosts.first(where: { $0.name == host.name })
        else { return [] }
        return try rendered(inventory, me, ledger, forNextStart: forNextStart)
    }

    /// After another program was chosen. The unit says whether there is a link, and each release of upstream's server has its names for
    /// settings. Before the first rendering there are no files.
    package func renderForProgram() throws(GRPCStatus) {
        if hosted.inventory?.engine.program != nil {
            let files = try wantedFiles(forNextStart: true)
            hosted.server.noteRunning(try perform { () throws(BackendError) in try backend.state(cluster) }, files)
            for file in files where file.path.hasSuffix("/server.yaml") && FileSystem.exists(file.path) { _ = try put(file) }
        }
        guard backend.name == "systemd", let inventory = hosted.inventory else { return }
        let file = HostFiles.dropIn(inventory, program: unitProgram())
        guard FileSystem.exists(folders.root + file.path) else { return }
        if try put(RenderedFile(path: folders.root + file.path, text: file.text)) {
            try perform { () throws(BackendError) in try backend.reload() }
        }
    }

    /// The link for the unit, if it exists.
    func unitProgram() -> String? {
        keeper.linkTarget(folders.program(cluster)).isEmpty ? nil : "/etc/covey/\(cluster)/program"
    }
}
