// Renders the files from which this host's member is started, from the inventory, the membership and the host's local settings.

import Advice
import Compatibility
import Inventory
import JSON
import Linux
import Rules
import YAML

package struct MemberFiles {
    private let machine: Machine

    private let server: ServerLifecycle

    package init(_ machine: Machine, _ server: ServerLifecycle) { (self.machine, self.server) = (machine, server) }

    /// Only the recorded membership decides whether a member creates a new cluster, never the responses of other members.
    package func identity(_ ledger: Ledger) -> MemberIdentity {
        var identity = MemberIdentity(
            state: ledger.state == .pending ? .new : .existing, token: ledger.token, members: ledger.members.map { ($0.name, $0.peerURL) },
            clusterID: ledger.clusterID, memberID: ledger.members.first { $0.name == machine.name }?.id ?? "")
        identity.isBehindNAT = machine.host.listenAddress != nil
        return identity
    }

    /// The files from which this host's server is started; empty for a host that is not a member. `forNextStart`: they are about to be
    /// written, and not only compared.
    package func rendered(
        _ inventory: Inventory, _ me: Inventory.Host, _ ledger: Ledger, forNextStart: Bool = false
    ) throws(AgentError) -> [RenderedFile] {
        guard ledger.members.contains(where: { $0.name == machine.name }), inventory.adoptedUnit(of: machine.name) == nil else { return [] }
        let own = try machine.perform { () throws(LocalOverride.Refusal) in try LocalOverride.all(on: machine) }
        let names = try upstreamNames(inventory, forNextStart: forNextStart)
        let admission = ledger.state == .pending || ledger.isClosed ? BootstrapAllowlistFile(machine).file(inventory) : nil
        if machine.backend.name == "systemd" {
            return HostFileRenderer.all(
                inventory, me, identity(ledger), binary: unitBinaryPath(),
                admission: admission,
                hasRevocations: true, own: own, names: names
            ).map { RenderedFile(path: machine.paths.root + $0.path, text: $0.text) }
        }
        let places = MemberPaths(
            data: machine.paths.data(inventory), wal: inventory.walDirectory.map { machine.paths.root + $0 },
            tls: machine.paths.tls, admission: admission,
            revocations: machine.paths.configuration,
            ackWatermark: machine.paths.ackWatermarkDirectory + "/watermark",
            accessLog: machine.paths.ackWatermarkDirectory + "/access.log")
        var settings = ServerSettings(inventory, me, identity(ledger), places, names: names)
        settings.localOverrides = own
        return [
            RenderedFile(path: machine.paths.configuration + "/server.yaml", text: settings.configurationFile)
        ]
    }

    /// etcd's setting names depend on the release that is started next. Finding that out runs the binary, so a comparison uses the
    /// existing file instead: only later releases get `tls-min-version`.
    private func upstreamNames(_ inventory: Inventory, forNextStart: Bool) throws(AgentError) -> EtcdFlagNaming {
        guard inventory.engine.binary != nil else { return .experimental }
        let version = forNextStart ? try nextVersion(inventory) : ""
        guard version.isEmpty else { return EtcdUpgradeCheck.hasStableFlagNames(version) ? .stable : .experimental }
        let settings = try machine.perform { try machine.disk.textOrEmpty(machine.paths.configuration + "/server.yaml") }
        return settings.contains("\ntls-min-version:") ? .stable : .experimental
    }

    /// Empty if the binary does not report its version.
    private func nextVersion(_ inventory: Inventory) throws(AgentError) -> String {
        let release = try machine.perform {
            try MemberReleaseSelector(machine).activeRelease().flatMap { try MemberReleaseSelector(machine).releases.release($0)?.manifest }
        }
        if let release, release.engine == "etcd" { return release.version }
        return inventory.installedBinary.map(PreflightChecks(machine).engineVersion) ?? ""
    }

    package func writeIfChanged(_ file: RenderedFile) throws(AgentError) -> Bool {
        // A file that cannot be read is replaced, which repairs it or reports the error.
        if bestEffort({ try machine.disk.read(file.path) }) == Array(file.text.utf8) { return false }
        try machine.perform { () throws(SystemError) in
            if let slash = file.path.lastIndex(of: "/") {
                try machine.disk.makeDirectories(String(file.path[..<slash]), mode: 0o755)
            }
            try machine.disk.write(Array(file.text.utf8), to: file.path, mode: 0o644)
        }
        return true
    }

    /// Directories that the unit does not create must exist and belong to the server before it starts.
    package func createDataDirectories(_ inventory: Inventory) throws(AgentError) {
        guard try machine.perform({ try DataMounts(machine).problem(inventory) }) == nil else { return }
        if let log = machine.paths.separateLog(inventory), inventory.adoptedUnit(of: machine.name) == nil { try checkCanMove(log) }
        let data = machine.paths.data(inventory)
        if inventory.adoptedUnit(of: machine.name) == nil, try AdoptedUnit(machine).name == nil, let owner = machine.serverOwner {
            try PackageDirectory(machine, data: data)?.give(to: owner.user)
        }
        let isOwn = !machine.paths.hasDefaultData(inventory) || machine.backend.name == "processes"
        let watermarkDirectories = machine.backend.name == "processes" ? [machine.paths.ackWatermarkDirectory] : []
        let all = (isOwn ? [data] : []) + watermarkDirectories + (inventory.walDirectory.map { [machine.paths.root + $0] } ?? [])
        for directory in all {
            // An administrator may have created the directory, or mounted a new disk there.
            let isEmpty = try machine.perform { try machine.disk.namesIfExists(in: directory).allSatisfy { $0 == "lost+found" } }
            guard try !machine.exists(directory) || isEmpty && inventory.adoptedUnit(of: machine.name) == nil else { continue }
            try machine.perform { () throws(SystemError) in try machine.disk.makeDirectories(directory, mode: 0o755) }
            try machine.perform { try machine.disk.setMode(directory, 0o700) }
            try machine.chownToServer(directory)
        }
        if let parent = inventory.parentOfEtcdLog, inventory.adoptedUnit(of: machine.name) == nil,
            MemberData(machine).read().state == .absent
        {
            if let problem = try Self.problem(withParentOfLog: inventory, machine) {
                throw AgentError(.refused, "\(machine.name): \(problem)")
            }
            try machine.chownToServer(machine.paths.root + parent)
        }
        // A new disk may be mounted at Covey's own directory. The agent opens no other above the data, because it may have other files.
        let standard = machine.paths.data(nil)
        if try machine.exists(FileSystem.parent(of: standard)) { try machine.makeParentTraversable(of: standard) }
    }

    /// The server's user is given that directory only if it has nothing but the member's files.
    static func problem(withParentOfLog inventory: Inventory, _ machine: Machine) throws(AgentError) -> String? {
        guard let parent = inventory.parentOfEtcdLog, let own = inventory.walDirectory?.split(separator: "/").last else { return nil }
        let path = machine.paths.root + parent
        let data = machine.paths.data(inventory)
        // These change their owner with the data.
        if path == data { return nil }
        if let package = PackageDirectory(machine, data: data), package.path == path, try package.canBeGiven { return nil }
        let names = try machine.perform { try machine.disk.namesIfExists(in: path) }
        guard let other = names.first(where: { !$0.hasPrefix(own) && $0 != "lost+found" && "\(path)/\($0)" != data }),
            let server = machine.serverOwner, try machine.perform({ try machine.disk.status(path).user }) != server.user
        else { return nil }
        let cause = "etcd must write to \(parent) to create its log, but that also has \(other.reported)"
        // An adopted etcd may need it, and the system's directories stay root's.
        guard try AdoptedUnit(machine).name == nil, !["/", "/mnt", "/opt", "/srv", "/var", "/var/lib"].contains(parent) else {
            return "\(cause). Covey's own server does not need that: \(Remedy.migrate(engine: "covey")). If this member is broken, remove "
                + "it before, and add it afterwards: \(Remedy.remove(hosts: [machine.name]))"
        }
        return "\(cause). To allow it, run: chown covey \(parent)"
    }

    /// The quarantine and recoveries rename the directory of a separate log.
    private func checkCanMove(_ log: String) throws(AgentError) {
        let isMountPoint = try machine.perform {
            try machine.disk.exists(log) && machine.disk.status(log).device != machine.disk.status(FileSystem.parent(of: log)).device
        }
        guard isMountPoint else { return }
        throw AgentError(.refused, "\(log) on \(machine.name) is a mount point; mount that disk one level higher")
    }

    /// Written beside the rendered files, for `covey status` on the host.
    package func writeReconcileStatus(_ path: String, _ status: ReconcileStatus) {
        let json = JSONValue.object([
            .init("file", .string(path)), .init("message", .string(status.message)),
            .init("needsOperator", .bool(status.needsOperator)), .init("isCoordinating", .bool(status.isCoordinating)),
            .init("isSettled", .bool(status.isSettled)),
        ])
        // Nothing depends on this file: the journal and STATUS= have the same text.
        bestEffort {
            try machine.makeConfigurationDirectory()
            try machine.disk.write(Array(PrettyJSON.text(json).utf8), to: machine.paths.reconcileStatusFile, mode: 0o644)
        }
    }

    /// A file that the server would refuse is not written, because the member would be gone after its next start.
    package func checkSettings(_ inventory: Inventory, _ files: [RenderedFile], forNextStart: Bool = false) throws(AgentError) {
        // An adopted unit does not use the overrides, which may be meant for a migration.
        guard inventory.adoptedUnit(of: machine.name) == nil else { return }
        let text = files.first { $0.path.hasSuffix("/server.yaml") }?.text
        if inventory.engine.binary != nil {
            let overrides = try machine.perform { try LocalOverride.all(on: machine) }
            if overrides.isEmpty { return }
            try checkEtcdReads(overrides, inventory, forNextStart: forNextStart)
        }
        // Covey's parser is as strict about types as etcd's.
        guard let text, let reason = machine.validateConfiguration(Array(text.utf8)) else { return }
        throw AgentError(
            .refused,
            "the server on \(machine.name) would not start with its settings: \(reason). Correct the files in "
                + "\(machine.paths.localSettingsDirectory) on that host")
    }

    /// Throws if the member could not start after a conversion to this engine. It changes nothing.
    package func checkConversion(to engine: String) throws(AgentError) {
        guard let record = try machine.record(), let ledger = record.membership else {
            throw AgentError(.refused, "\(machine.name) has no record of \(machine.cluster)")
        }
        if let link = try machine.perform({ try FilePermissionCheck(machine).firstLinkInData() }) {
            throw AgentError(.refused, "\(machine.displayPath(link)) on \(machine.name) is a symbolic link. Put the files there")
        }
        if let log = machine.paths.separateLog(machine.inventory) { try checkCanMove(log) }
        // No server is started on such data, not even the one that runs now.
        if case let data = MemberData(machine).read(), data.state == .unknown {
            throw AgentError(.refused, "the agent on \(machine.name) cannot read the member's data: \(data.reason)")
        }
        if engine == "covey" { try checkTakeover() }
        try checkNextStart(under: try machine.perform { try record.inventory.withEngine(engine).inventory }, ledger)
    }

    /// Throws if a new member could not start under Covey's unit. It changes nothing.
    package func checkNewMember() throws(AgentError) {
        _ = try machine.perform { try LocalOverride.all(on: machine) }
        try checkTakeover()
        if let inventory = machine.inventory, try AdoptedUnit(machine).name != nil,
            let problem = try Self.problem(withParentOfLog: inventory, machine)
        {
            throw AgentError(.refused, problem)
        }
        guard let record = try machine.record(), var ledger = record.activeMembership,
            let me = record.inventory.inventory.hosts.first(where: { $0.name == machine.name })
        else { return }
        if ledger.member(named: me.name) == nil { ledger.members.append(Ledger.Member(name: me.name, peerURL: me.peerURL)) }
        try checkNextStart(under: try machine.perform { try record.inventory.withoutAdoptedUnits(on: [me.name]).inventory }, ledger)
    }

    /// Covey opens no directory above an adopted member's data, because it may have other files.
    private func checkTakeover() throws(AgentError) {
        let unit = AdoptedUnit(machine)
        guard try unit.name != nil else { return }
        if let problem = try unit.takeoverProblem() { throw AgentError(.refused, problem) }
        let given = PackageDirectory(machine, data: unit.dataDirectories[0])?.path
        let closed = try machine.perform {
            let targets = try unit.dataDirectories.map(DataMounts(machine).resolved)
            return try FilePermissionCheck(machine).closedDirectories(above: unit.dataDirectories + targets)
        }
        guard let first = closed.first(where: { $0 != given }).map(machine.displayPath) else { return }
        throw AgentError(
            .refused,
            "the user covey may not enter \(first) on \(machine.name), which has the member's data. Allow that with an ACL, or for all "
                + "users with: chmod a+x \(first)")
    }

    private func checkNextStart(under inventory: Inventory, _ ledger: Ledger) throws(AgentError) {
        try checkSettings(inventory, try rendered(inventory, machine.entry(in: inventory), ledger, forNextStart: true), forNextStart: true)
        guard inventory.adoptedUnit(of: machine.name) == nil else { return }
        for key in try machine.perform({ try LocalOverride.all(on: machine) }).flatMap(\.tokenKeyFiles) {
            let obstacle = try machine.perform { try FilePermissionCheck(machine).obstacle(toReading: machine.paths.root + key) }
            guard let obstacle else { continue }
            throw AgentError(
                .refused,
                "the server on \(machine.name) could not use the key \(key.reported) of auth-token: \(obstacle). Give it a copy that the "
                    + "group covey can read")
        }
    }

    /// etcd ignores unknown keys without a word, which would lift a restriction to certain certificates.
    private func checkEtcdReads(_ overrides: [LocalOverride], _ inventory: Inventory, forNextStart: Bool) throws(AgentError) {
        for setting in overrides {
            let ignored = "etcd would ignore \(setting.key) in \(machine.displayPath(setting.file)) on \(machine.name)"
            if setting.key.hasPrefix("allowed-"), !setting.yaml.hasPrefix("[") {
                throw AgentError(.refused, "etcd needs a list for \(setting.key) in \(machine.displayPath(setting.file)): [NAME]")
            }
            guard forNextStart, setting.key.hasPrefix("allowed-") else { continue }
            if let version = ClusterVersion(try nextVersion(inventory)), version < ClusterVersion(3, 5, 15) {
                throw AgentError(.refused, "\(ignored). Upgrade to etcd 3.5.15 or later, or migrate to Covey")
            }
        }
    }

    /// The files of this host, according to the inventory in effect.
    package func desiredFiles(forNextStart: Bool = false) throws(AgentError) -> [RenderedFile] {
        guard let inventory = machine.renderedInventory, let ledger = try machine.record()?.membership,
            let me = inventory.hosts.first(where: { $0.name == machine.name })
        else { return [] }
        return try rendered(inventory, me, ledger, forNextStart: forNextStart)
    }

    /// Updates the files that depend on the active release: the unit's binary path, and etcd's setting names. Does nothing before the
    /// first rendering.
    package func renderForRelease() throws(AgentError) {
        if let inventory = machine.renderedInventory, inventory.engine.binary != nil {
            let files = try desiredFiles(forNextStart: true)
            try checkSettings(inventory, files, forNextStart: true)
            server.recordRunningSettings(try machine.unit(), files)
            for file in files where file.path.hasSuffix("/server.yaml") && machine.disk.mayExist(file.path) { _ = try writeIfChanged(file) }
        }
        guard machine.backend.name == "systemd", let inventory = machine.renderedInventory else { return }
        let file = HostFileRenderer.dropIn(inventory, binary: unitBinaryPath())
        guard try machine.exists(machine.paths.root + file.path) else { return }
        if try writeIfChanged(RenderedFile(path: machine.paths.root + file.path, text: file.text)) {
            try machine.perform { () throws(SupervisorError) in try machine.backend.reload() }
        }
    }

    /// The link for the unit, if it exists.
    func unitBinaryPath() -> String? {
        machine.linkTarget(machine.paths.binaryLink).isEmpty ? nil : "/etc/covey/\(machine.cluster)/program"
    }
}

extension LocalOverride {
    static func all(on machine: Machine) throws(Refusal) -> [LocalOverride] { try all(machine.paths, on: machine.disk) }

    /// In the order of the files' names; the last value counts.
    package static func all(_ paths: ClusterPaths, on disk: any Disk) throws(Refusal) -> [LocalOverride] {
        let directory = paths.localSettingsDirectory
        var all: [LocalOverride] = []
        let names: [String]
        do throws(SystemError) { names = try disk.namesIfExists(in: directory) } catch {
            throw Refusal(description: "\(error)")
        }
        for name in names where name.hasSuffix(".yaml") && !name.hasPrefix(".") {
            let path = "\(directory)/\(name)"
            let bytes: [UInt8]
            do throws(SystemError) { bytes = try disk.read(path) } catch { throw Refusal(description: "\(error)") }
            let root: YAMLNode?
            do throws(YAMLError) { root = try YAMLNode.parse(bytes)?.asEtcdReadsIt() } catch {
                throw Refusal(description: "\(path):\(error.line): \(error.problem)")
            }
            all += try read(path, root.map { ParsedInventoryNode($0) })
        }
        return merge(all)
    }
}
