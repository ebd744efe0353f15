// Runs the backup worker on every host with a member, if the inventory names a backup target. The workers elect the one that takes the
// backups. No backup begins while an operation changes the members.

import AgentProtocol
import Backup
import Host
import Linux
import Planner

struct BackupWorkerSupervisor {
    let machine: Machine

    /// An operation that has stopped may stay open over a weekend, and backups must not stop for that long.
    private static let holdSecondsMax: Int64 = 3600

    func update() {
        guard let record = machine.knownRecord else { return }
        let inventory = machine.renderedInventory
        let isWanted = record.activeMembership?.member(named: machine.name)?.wasStarted == true && inventory?.backup != nil
        machine.fileErrors.reporting {
            // The report has the time since which backups are expected, which starts anew when they are configured again.
            if let inventory, inventory.backup == nil { try FileSystem.remove(machine.paths.backups + "/" + BackupRunner.reportName) }
            if isWanted { try updateHoldFile(record.openOperation) }
        }
        machine.fileErrors.reporting {
            guard try machine.backend.isBackupWorkerRunning(machine.cluster) != isWanted else { return }
            try machine.backend.setBackupWorkerRunning(machine.cluster, isWanted)
        }
    }

    private func updateHoldFile(_ operation: AgentPB.Operation?) throws {
        let path = machine.paths.backups + "/" + BackupRunner.holdName
        let lastStep = try FileSystem.statusIfExists(machine.paths.recordCopy)?.modified ?? 0
        let isBusy = operation != nil && operation?.kind != BackupNowCommand.name && abs(machine.now - lastStep) < Self.holdSecondsMax
        if try isBusy == FileSystem.exists(path) { return }
        guard isBusy else { return try FileSystem.remove(path) }
        // Before the worker's first run there is no directory, and nothing to hold back.
        _ = try FileSystem.ifExists { () throws(SystemError) in try FileSystem.write([], to: path, mode: 0o644) }
    }
}
