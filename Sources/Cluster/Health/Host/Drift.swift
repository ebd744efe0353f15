// Compares the files, unit and certificates on this host with what `covey apply` would put there now. Differences are shown in
// plans and in `covey status`, and `covey apply` repairs them.

import Advice
import AgentProtocol
import Glibc
import Inventory
import Linux
import Rules

package struct Drift {
    private let machine: Machine

    private let files: MemberFiles
    private let server: ServerLifecycle
    private let certificates: MemberCertificates

    package init(_ machine: Machine, _ server: ServerLifecycle, _ certificates: MemberCertificates) {
        (self.machine, self.server, self.certificates, files) = (machine, server, certificates, MemberFiles(machine, server))
    }

    /// Finds drop-ins of the unit and settings files that Covey does not write.
    private func describeLocalSettings(_ seen: inout AgentPB.ObserveResponse) {
        // Settings that cannot be read appear among the differences.
        let own = (try? LocalOverride.all(on: machine)) ?? []
        for file in Set(own.map(\.file)).sorted() {
            let names = own.filter { $0.file == file }.map { $0.section.isEmpty ? $0.key : "\($0.section).\($0.key)" }
            seen.localSettings.append("\(file.dropFirst(machine.paths.root.utf8.count)) (\(names.joined(separator: ", ")))")
        }
        seen.localSettings += machine.fileErrors.reporting(else: []) { try OwnUnit.server.dropIns(on: machine) }
    }

    private static let units = "/etc/systemd/system"

    /// Compares only a member that has been started. Before that, nothing here is in its final state.
    func compare(with inventory: Inventory?, _ seen: inout AgentPB.ObserveResponse) {
        // A host needs these before it joins. Those that cannot be read count as missing.
        seen.accessOverrides = ((try? LocalOverride.all(on: machine)) ?? []).map(\.flag).filter(LocalOverride.accessFlags.contains)
        guard let unit = seen.unit, let ledger = machine.knownRecord?.membership, ledger.member(named: machine.name) != nil, let inventory,
            let me = inventory.hosts.first(where: { $0.name == machine.name })
        else { return }
        describeLocalSettings(&seen)
        let wanted: [RenderedFile]
        do throws(AgentError) {
            wanted = try files.rendered(inventory, me, ledger)
            // The inventory's own settings were validated with it.
            if !seen.localSettings.isEmpty { try files.checkSettings(inventory, wanted) }
        } catch {
            seen.differences.append(
                .init(kind: .file, what: error.message, remedy: "correct it on \(machine.name), then run \(Remedy.apply)"))
            return
        }
        (seen.needsRestart, seen.needsMove) = (server.needsRestart(unit, wanted), server.needsMove(unit, wanted))
        guard ledger.state == .active, ledger.members.contains(where: { $0.name == machine.name && $0.wasStarted }) else { return }
        seen.differences += wanted.compactMap(difference)
        if !seen.differences.isEmpty, inventory.digest == machine.renderedInventory?.digest {
            seen.differences += wanted.filter { $0.path.hasSuffix("/server.yaml") }.compactMap { fatalEdit(of: $0, inventory) }
        }
        let overriding = machine.fileErrors.reporting(else: []) { try overridingUnits() }
        seen.differences += overriding.map { .init(kind: .file, what: "\($0) overrides the packaged unit") }
        let masks = machine.fileErrors.reporting(else: []) { try masksOfHelperUnits() }
        seen.differences += masks.map { .init(kind: .file, what: "\($0) is masked") }
        let problems = machine.fileErrors.reporting(else: []) { try FilePermissionCheck(machine).problems(wanted) }
        seen.differences += problems.map { .init(kind: .file, what: $0) }
        let client = machine.paths.client
        let isWhole = ["ca.crt", "client.crt", "client.key"].allSatisfy { machine.disk.isAccessible("\(client)/\($0)") }
        if machine.disk.mayExist(machine.paths.tls), !isWhole, !inventory.clientCA.isNone {
            seen.differences.append(.init(kind: .file, what: "\(client.dropFirst(machine.paths.root.utf8.count)) is incomplete"))
        }
        seen.differences += certificateDifferences(inventory)
        if !seen.activeRelease.isEmpty, !seen.canStartActiveRelease {
            let source = inventory.artifact.file == nil ? "this host's package" : "the inventory's artifact"
            let what = "release \(seen.activeRelease) is missing or damaged, so the server cannot start until it gets \(source)"
            seen.differences.append(.init(kind: .unit, what: what))
        }
        seen.differences += unitDifferences(unit).map { .init(kind: .unit, what: $0) }
    }

    /// Whether the member's client URL differs from the one in this inventory, although the host's files may agree with it.
    func needsMove(to inventory: Inventory, _ unit: AgentPB.UnitState) -> Bool {
        guard let ledger = machine.knownRecord?.membership, let me = inventory.hosts.first(where: { $0.name == machine.name }) else {
            return false
        }
        // Files that cannot be rendered appear among the differences.
        return server.needsMove(unit, (try? files.rendered(inventory, me, ledger)) ?? [])
    }

    private func difference(_ file: RenderedFile) -> AgentPB.HostDifference? {
        let path = String(file.path.dropFirst(machine.paths.root.utf8.count))
        let bytes: [UInt8]?
        do throws(SystemError) { bytes = try machine.disk.readIfExists(file.path) } catch {
            return .init(kind: .file, what: "\(path) cannot be read: \(error.reason)")
        }
        guard let bytes else { return .init(kind: .file, what: "\(path) is missing") }
        let lines = SettingsDifference.lines(there: String(decoding: bytes, as: UTF8.self), wanted: file.text)
        return lines.isEmpty ? nil : .init(kind: .file, what: path, lines: lines)
    }

    /// With other values of these, a server may start, but not as this member.
    private static let vitalSettings =
        ["name", "data-dir", "wal-dir", "listen-client-urls", "listen-peer-urls"]
        + ["cert-file", "key-file", "trusted-ca-file"].flatMap { ["client-transport-security.\($0)", "peer-transport-security.\($0)"] }

    /// Most edits are only drift. This is one after which the member would not come back from a restart.
    private func fatalEdit(of file: RenderedFile, _ inventory: Inventory) -> AgentPB.HostDifference? {
        guard let edit = difference(file), !edit.lines.isEmpty else { return nil }
        var reason = edit.settingNames.first(where: Self.vitalSettings.contains).map { "the setting \($0) was changed or removed" }
        if reason == nil, inventory.engine.binary == nil {
            reason = machine.fileErrors.reporting(else: nil) { machine.validateConfiguration(try machine.disk.read(file.path)) }
        }
        return reason.map { .init(kind: .file, what: "the member cannot start with \(edit.what): \($0)") }
    }

    /// `systemctl edit --full` creates such files. The package's unit, with its protection of the host, is then ignored.
    private func overridingUnits() throws -> [String] {
        guard machine.backend.name == "systemd" else { return [] }
        let hasOwnTemplate = machine.packagedBinary == InstallationLayout.local.binary
        let names = ["covey-server@\(machine.cluster).service"] + (hasOwnTemplate ? [] : ["covey-server@.service"])
        return try names.map { "\(Self.units)/\($0)" }.filter { path in
            try machine.disk.statusIfExists(machine.paths.root + path, followingLinks: false)?.isRegularFile == true
        }
    }

    /// The names of the masks that keep this host from taking backups, or from checking its health.
    private func masksOfHelperUnits() throws -> [String] {
        guard machine.backend.name == "systemd" else { return [] }
        let names = [machine.cluster, ""].flatMap {
            ["covey-backup@\($0).service", "covey-health@\($0).service", "covey-health@\($0).timer"]
        }
        return try names.filter { try machine.disk.linkTarget("\(machine.paths.root)\(Self.units)/\($0)") == "/dev/null" }
    }

    /// Returns the paths of the masks that were removed.
    package func unmaskHelperUnits() throws(AgentError) -> [String] {
        try machine.perform {
            let paths = try masksOfHelperUnits().map { "\(machine.paths.root)\(Self.units)/\($0)" }
            for path in paths { try machine.disk.remove(path) }
            return paths
        }
    }

    /// The units are renamed, not deleted, because they were written by hand. Returns their paths.
    package func moveOverridingUnitsAside() throws(AgentError) -> [String] {
        try machine.perform { try overridingUnits() }.map { path throws(AgentError) in
            let aside = machine.disk.unusedPath(machine.now) { "\(machine.paths.root)\(path).set-aside-\($0)" }
            try machine.perform { try machine.disk.rename(machine.paths.root + path, to: aside) }
            return machine.paths.root + path
        }
    }

    private func certificateDifferences(_ inventory: Inventory) -> [AgentPB.HostDifference] {
        certificates.leaves(inventory).compactMap { leaf in
            let name = leaf.kind.rawValue
            guard let problem = leaf.problem ?? unreadable("\(machine.paths.tls)/\(name).key") else { return nil }
            return .init(
                kind: .certificate, what: "certificate \(name): \(problem)",
                remedy: leaf.directory.map { CertificateExpiry.externalRemedy(name, $0, machine.name) } ?? "")
        }
    }

    /// Keys that root copied back belong to root, and the server fails at its next start.
    private func unreadable(_ path: String) -> String? {
        guard let owner = machine.serverOwner else { return nil }
        do throws(SystemError) { if try FilePermissionCheck(machine).hasAccess(owner, read: path) { return nil } } catch {
            return "\(error)"
        }
        return "the server cannot read the private key"
    }

    /// Finds changes that were made with systemctl.
    private func unitDifferences(_ unit: AgentPB.UnitState) -> [String] {
        var found: [String] = []
        if unit.isMasked {
            found.append("the server unit is masked")
        } else if !unit.isEnabled {
            found.append("the server unit is not enabled, so it will not start at boot")
        }
        if unit.active == "inactive" || unit.active == "failed" {
            // No command can start a server that waits for its disk.
            guard machine.fileErrors.reporting(else: nil, { try DataMounts(machine).problem(machine.inventory) }) == nil else {
                return found
            }
            found.append("the server is stopped")
        }
        let timer = "\(machine.paths.root)\(Self.units)/timers.target.wants/covey-health@\(machine.cluster).timer"
        if machine.backend.name == "systemd", found.isEmpty, !machine.disk.isAccessible(timer) {
            found.append("the health check timer is disabled")
        }
        // The same repair covers all of these.
        guard found.isEmpty else { return found }
        return machine.fileErrors.reporting(else: []) { try machine.backend.monitoringProblems(machine.cluster) }
    }
}
