// Compares the files, unit and certificates on this host with what `covey apply` would put there now. Differences are shown in
// plans and in `covey status`, and `covey apply` repairs them.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Protobuf

package struct Drift: HostedClusterComponent {
    let hosted: HostedCluster

    /// Finds drop-ins of the unit and settings files that Covey does not write.
    private func describeLocalSettings(_ seen: inout AgentPB.ObserveResponse) {
        // Settings that cannot be read appear among the differences.
        let own = (try? hosted.files.localSettings()) ?? []
        for file in Set(own.map(\.file)).sorted() {
            let names = own.filter { $0.file == file }.map { $0.section.isEmpty ? $0.key : "\($0.section).\($0.key)" }
            seen.localSettings.append("\(file.dropFirst(directories.root.utf8.count)) (\(names.joined(separator: ", ")))")
        }
        guard backend.name == "systemd" else { return }
        for directory in ["covey-server@\(cluster).service.d", "covey-server@.service.d"] {
            let names = hostState.fileErrors.reporting(else: []) {
                try FileSystem.namesIfExists(in: "\(directories.root)\(Self.units)/\(directory)")
            }
            for name in names where name.hasSuffix(".conf") {
                if name != "50-inventory.conf" { seen.localSettings.append("\(Self.units)/\(directory)/\(name)") }
            }
        }
    }

    private static let units = "/etc/systemd/system"

    /// Compares only a member that has been started. Before that, nothing here is in its final state.
    func compare(_ text: String, _ seen: inout AgentPB.ObserveResponse) {
        // The steps that need them refuse a ledger that cannot be read and an invalid inventory.
        guard let unit = seen.unit, let ledger = try? hosted.records.ledger(), ledger.members.contains(where: { $0.name == host.name }),
            let inventory = text.isEmpty
                ? hosted.inventory : (try? InventoryFile.parse(Array(text.utf8), "inventory"))?.inventory,
            let me = inventory.hosts.first(where: { $0.name == host.name })
        else { return }
        describeLocalSettings(&seen)
        let wanted: [RenderedFile]
        do throws(GRPCStatus) { wanted = try hosted.files.rendered(inventory, me, ledger) } catch {
            seen.differences.append(.init(kind: .file, what: error.message, remedy: "correct it on \(host.name), then run covey apply"))
            return
        }
        seen.needsRestart = hosted.server.needsRestart(unit, wanted)
        guard ledger.state == .active, ledger.members.contains(where: { $0.name == host.name && $0.wasStarted }) else { return }
        seen.differences += wanted.compactMap(difference)
        let overriding = hostState.fileErrors.reporting(else: []) { try overridingUnits() }
        seen.differences += overriding.map { .init(kind: .file, what: "\($0) overrides the packaged unit") }
        let problems = hostState.fileErrors.reporting(else: []) { try hosted.permissions.problems(wanted) }
        seen.differences += problems.map { .init(kind: .file, what: $0) }
        let client = directories.configuration(cluster) + "/client"
        let isWhole = ["ca.crt", "client.crt", "client.key"].allSatisfy { FileSystem.isAccessible("\(client)/\($0)") }
        if FileSystem.mayExist(directories.tls(cluster)), !isWhole, !inventory.clientCA.isNone {
            seen.differences.append(.init(kind: .file, what: "\(client.dropFirst(directories.root.utf8.count)) is incomplete"))
        }
        seen.differences += certificateDifferences(inventory)
        seen.differences += unitDifferences(unit).map { .init(kind: .unit, what: $0) }
    }

    private func difference(_ file: RenderedFile) -> AgentPB.HostDifference? {
        let path = String(file.path.dropFirst(directories.root.utf8.count))
        let bytes: [UInt8]?
        do throws(SystemError) { bytes = try FileSystem.readIfExists(file.path) } catch {
            return .init(kind: .file, what: "\(path) cannot be read: \(error.reason)")
        }
        guard let bytes else { return .init(kind: .file, what: "\(path) is missing") }
        let lines = SettingsDifference.lines(there: String(decoding: bytes, as: UTF8.self), wanted: file.text)
        return lines.isEmpty ? nil : .init(kind: .file, what: path, lines: lines)
    }

    /// `systemctl edit --full` creates such files. The package's unit, with its protection of the host, is then ignored.
    private func overridingUnits() throws -> [String] {
        guard backend.name == "systemd" else { return [] }
        return try ["covey-server@\(cluster).service", "covey-server@.service"].map { "\(Self.units)/\($0)" }.filter { path in
            try FileSystem.statusIfExists(directories.root + path, followingLinks: false)?.isRegularFile == true
        }
    }

    /// The units are renamed and not deleted, because somebody may need them. Returns the paths.
    package func moveOverridingUnitsAside() throws(GRPCStatus) -> [String] {
        try perform { try overridingUnits() }.map { path throws(GRPCStatus) in
            let aside = HostState.unusedPath(now) { "\(directories.root)\(path).set-aside-\($0)" }
            try perform { try FileSystem.rename(directories.root + path, to: aside) }
            return directories.root + path
        }
    }

    private func certificateDifferences(_ inventory: Inventory) -> [AgentPB.HostDifference] {
        hosted.certificates.leaves(inventory).compactMap { leaf in
            let name = leaf.kind.rawValue
            guard let problem = leaf.problem ?? unreadable("\(directories.tls(cluster))/\(name).key") else { return nil }
            return .init(
                kind: .certificate, what: "certificate \(name): \(problem)",
                remedy: leaf.directory.map { CertificateExpiryWarning.remedy(name, $0, host.name) } ?? "")
        }
    }

    /// Keys that root copied back belong to root, and the server fails at its next start.
    private func unreadable(_ path: String) -> String? {
        guard let owner = hostState.serverOwner else { return nil }
        do throws(SystemError) { if try FilePermissionCheck.hasAccess(owner, read: path) { return nil } } catch { return "\(error)" }
        return "the server cannot read the private key"
    }

    /// Finds changes that a person may have made with systemctl.
    private func unitDifferences(_ unit: AgentPB.UnitState) -> [String] {
        var found: [String] = []
        if unit.isMasked {
            found.append("the server unit is masked")
        } else if !unit.isEnabled {
            found.append("the server unit is not enabled, so it will not start at boot")
        }
        if unit.active == "inactive" || unit.active == "failed" { found.append("the server is stopped") }
        let timer = "\(directories.root)\(Self.units)/timers.target.wants/covey-health@\(cluster).timer"
        if backend.name == "systemd", found.isEmpty, !FileSystem.isAccessible(timer) {
            found.append("the health check timer is disabled")
        }
        return found
    }
}
