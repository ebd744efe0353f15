// Carries out the decisions of `RecordAcceptor` and `MemberGuard` with files and the supervisor.

import AgentProtocol
import Inventory
import Linux
import Rules

package final class LinuxHostSystem: HostSystem {
    private let machine: Machine
    private let log: StepLog
    private let server: ServerLifecycle

    package init(_ machine: Machine, _ log: StepLog, _ server: ServerLifecycle) {
        (self.machine, self.log, self.server) = (machine, log, server)
    }

    private func path(_ file: StateFile) -> String {
        switch file {
        case .record: machine.paths.record
        case .recordCopy: machine.paths.recordCopy
        case .promise: machine.paths.promise
        }
    }

    package func read(_ file: StateFile) throws(AgentError) -> [UInt8]? {
        do throws(SystemError) { return try machine.disk.readIfExists(path(file)) } catch { throw AgentError(.failed, "\(error)") }
    }

    package func write(_ bytes: [UInt8], to file: StateFile) throws(AgentError) {
        let (path, isCopy) = (path(file), file == .recordCopy)
        let isRestored = file == .record && !machine.disk.mayExist(path) && machine.disk.isAccessible(machine.paths.recordCopy)
        do throws(SystemError) {
            try machine.disk.makeDirectories(FileSystem.parent(of: path), mode: isCopy ? 0o755 : 0o700)
            #if PLANTED_DEFECTS
                if PlantedDefect.unsyncedPromise.isPlanted, file == .promise {
                    return try machine.disk.apply(.replace(path, with: bytes, mode: 0o600))
                }
            #endif
            try machine.disk.write(bytes, to: path, mode: isCopy ? 0o644 : 0o600)
        } catch { throw AgentError(.failed, "\(error)") }
        if isRestored { machine.emit(.recordsRecovered(in: machine.paths.records)) }
    }

    package func audit(_ entry: AuditEntry) throws(AgentError) {
        if entry.phase == .done, let operation = entry.operation {
            try log.record(
                .init(operation: operation.id, epoch: operation.epoch, step: entry.step, phase: .done, evidence: entry.result),
                of: operation)
        } else {
            try log.add(step: entry.step, phase: entry.phase.rawValue, entry.result, entry.operation)
        }
        // The audit log is written before the change that it announces.
        if entry.phase != .refused { machine.crashPoint(entry.step + "/intent") }
    }

    package func writeDerivedFiles(_ record: ClusterRecord) throws(AgentError) {
        machine.recordState = .success(record)
        try RevocationLists(machine).write(record)
        let files = MemberFiles(machine, server)
        if let membership = record.membership {
            _ = try files.writeIfChanged(RenderedFile(path: machine.paths.ledgerCopy, text: PrettyJSON.text(membership.json)))
        } else {
            try machine.perform { try machine.disk.remove(machine.paths.ledgerCopy) }
        }
        _ = try files.writeIfChanged(RenderedFile(path: machine.paths.hostNameFile, text: machine.name))
        _ = try files.writeIfChanged(RenderedFile(path: machine.paths.uidFile, text: record.uid))
        try BootstrapAllowlistFile(machine).open(record.membership)
        try server.noteRevocations(record)
    }

    package func inventoryFile() -> InventoryDocument? {
        machine.inventoryFile?.reloadIfChanged()
        return machine.inventoryFile?.document
    }

    package func unit() throws(AgentError) -> AgentPB.UnitState { try machine.unit() }

    package func control(_ action: AgentPB.ControlRequest.Action) throws(AgentError) {
        let (backend, cluster, release) = (machine.backend, machine.cluster, MemberReleaseSelector(machine))
        try machine.perform {
            switch action {
            case .start, .restart:
                try release.verifyActiveBinary()
                try DataMounts(machine).remember()
                try Quarantine(machine).moveOrphanedLog()
                if try backend.needsReload(cluster) { try backend.reload() }
                // Starting a server that already runs does not change its release.
                let isRunning = try action == .start && machine.unit().mainProcess > 0
                if action == .start { try backend.start(cluster) } else { try backend.restart(cluster) }
                if !isRunning { try release.recordStartedRelease() }
            case .stop: try backend.stop(cluster)
            case .enable, .disable: try backend.setEnabled(cluster, action == .enable)
            case .mask, .unmask: try backend.setMasked(cluster, action == .mask)
            default: throw AgentError(.invalidRequest, "unknown service action: \(action.rawValue)")
            }
        }
    }

    package func needsRestart() throws(AgentError) -> Bool {
        let unit = try machine.unit()
        return server.needsRestart(unit, try MemberFiles(machine, server).desiredFiles())
            || MemberReleaseSelector(machine).needsRestartForRelease(unit)
    }

    package func memberData() -> AgentPB.MemberData { MemberData(machine).read() }

    package func labelData(token: String) throws(AgentError) { try MemberData(machine).label(token: token) }

    package func quarantine(reason: String, operation: String) throws(AgentError) -> String {
        try Quarantine(machine).add(reason: reason, operation: operation)
    }
}
