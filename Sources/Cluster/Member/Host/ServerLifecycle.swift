// Remembers the settings with which the running server was started, because new settings need a restart. When the agent sees a
// process for the first time it records the settings on disk at that moment. A restart is needed when the inventory leads to
// settings that the process does not have; changes on disk alone are no reason. No clock is involved.

import AgentProtocol
import IO
import Inventory
import Linux
import Rules

/// A server process and the settings it was started with.
package struct RunningServerSettings: Sendable, Equatable {
    var process: String
    var settings: [String]

    var text: String { ([process] + settings).joined(separator: "\n") }

    init(process: String, settings: [String]) {
        self.process = process
        self.settings = settings
    }

    init?(_ text: String) {
        let lines = text.split(separator: "\n", omittingEmptySubsequences: false).map(String.init)
        guard let first = lines.first, !first.isEmpty else { return nil }
        self.init(process: first, settings: Array(lines.dropFirst()))
    }
}

package final class ServerLifecycle {
    private var running: RunningServerSettings?
    /// The unit still differs from its files although systemd has reloaded them.
    private var reloadHadNoEffect = false
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private func record() -> String { machine.paths.records + "/running-settings" }

    private var boot: String {
        let path = "/proc/sys/kernel/random/boot_id"
        // Without this, a process id that is reused after a reboot could cause an unnecessary restart.
        return bestEffort { try machine.disk.read(path) }.map { String(decoding: $0, as: UTF8.self).filter { !$0.isWhitespace } } ?? "-"
    }

    private func process(_ unit: AgentPB.UnitState) -> String { "\(boot) \(unit.mainProcess)" }

    /// The settings in a member's files on disk that a running server would need to know. Nil when there are no files.
    private func settings(_ files: [RenderedFile]) throws(SystemError) -> [String]? {
        var lines: [String] = []
        var isThere = false
        for file in files {
            guard let bytes = try machine.disk.readIfExists(file.path) else { continue }
            isThere = true
            lines += Self.settings(String(decoding: bytes, as: UTF8.self))
        }
        return isThere ? lines : nil
    }

    /// Leaves out the list of members, which a running server knows better, the flag for new clusters, and comments.
    static func settings(_ text: String) -> [String] {
        let known = ["initial-cluster", "client-admission-file", "expected-"]
        return SettingsDifference.settings(text).filter { line in !known.contains { line.hasPrefix($0) } }
    }

    /// Called for each observation, and before `files` are written.
    @discardableResult
    package func recordRunningSettings(_ unit: AgentPB.UnitState, _ files: [RenderedFile]) -> RunningServerSettings? {
        guard unit.mainProcess > 0 else { return nil }
        let process = process(unit)
        if let known = running, known.process == process { return known }
        // A record that cannot be read is reported, and then replaced.
        let bytes = machine.fileErrors.reporting(else: nil) { try machine.disk.readIfExists(record()) }
        if let known = bytes.flatMap({ RunningServerSettings(String(decoding: $0, as: UTF8.self)) }), known.process == process {
            running = known
            return known
        }
        guard let there = machine.fileErrors.reporting(else: nil, { try settings(files) }) else { return nil }
        let found = RunningServerSettings(process: process, settings: there)
        running = found
        // On a full disk it is at least remembered while this agent runs.
        bestEffort { try machine.disk.write(Array(found.text.utf8), to: record(), mode: 0o600) }
        return found
    }

    /// Its first line is the process that ran when the newest of the applications' revocations arrived. The others name them.
    private var revocationsFile: String { machine.paths.records + "/revoked-applications" }

    private func revocations(_ record: ClusterRecord) -> [String] {
        record.revokedFromApplications.map(\.serial) + (record.accessReductions == 0 ? [] : ["access \(record.accessReductions)"])
    }

    /// The first line of that file, or nil if it lacks a revocation.
    private func processAtRevocation(_ record: ClusterRecord) throws(SystemError) -> String? {
        let wanted = revocations(record)
        guard !wanted.isEmpty else { return "" }
        let lines = try machine.disk.textOrEmpty(revocationsFile).split(separator: "\n").map(String.init)
        return Set(wanted).isSubset(of: lines) ? lines.first : nil
    }

    /// Called after the revocation lists have been written.
    package func noteRevocations(_ record: ClusterRecord) throws(AgentError) {
        guard try machine.perform({ try processAtRevocation(record) }) == nil else { return }
        let lines = [process(try machine.unit())] + revocations(record)
        try machine.write(Array(lines.joined(separator: "\n").utf8), to: revocationsFile, mode: 0o600)
    }

    /// Whether the server may have accepted a certificate that is now revoked, or a watch that is no longer permitted.
    package func predatesRevocation(_ unit: AgentPB.UnitState) -> Bool {
        guard unit.mainProcess > 0, let record = machine.knownRecord else { return false }
        let noted = machine.fileErrors.reporting(else: nil) { try processAtRevocation(record) }
        return noted == nil || noted == process(unit)
    }

    /// Whether the server was started with other settings than these files have, or will have.
    package func needsRestart(_ unit: AgentPB.UnitState, _ files: [RenderedFile]) -> Bool {
        guard !files.isEmpty, let began = recordRunningSettings(unit, files) else { return false }
        return began.settings != files.flatMap { Self.settings($0.text) }
    }

    /// Whether the server has another client URL than these files will have: the one it was started with, or else the one on disk.
    package func needsMove(_ unit: AgentPB.UnitState, _ files: [RenderedFile]) -> Bool {
        let current = recordRunningSettings(unit, files)?.settings ?? machine.fileErrors.reporting(else: nil) { try settings(files) }
        let isClientURL = { (line: String) in line.hasPrefix("listen-client-urls") }
        guard !files.isEmpty, let url = current?.first(where: isClientURL) else { return false }
        return url != files.flatMap { Self.settings($0.text) }.first(where: isClientURL)
    }

    /// Called periodically, because an agent may have been killed between writing a unit's file and reloading systemd. A reload without
    /// effect is not repeated until the unit has been up to date again.
    package func reloadUnitsIfNeeded() {
        do throws(SupervisorError) {
            guard try machine.backend.needsReload(machine.cluster) else {
                reloadHadNoEffect = false
                return
            }
            guard !reloadHadNoEffect else { return }
            try machine.backend.reload()
            if try machine.backend.needsReload(machine.cluster) { reloadHadNoEffect = true }
            machine.emit(.unitsReloaded(by: machine.backend.name))
        } catch {
            // Checked again before anything is started, which is when it matters and is reported.
            machine.warn("\(machine.cluster): \(error)")
        }
    }

}
