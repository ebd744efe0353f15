// Runs the backup worker on every host with a member, if the inventory names a backup target. The workers elect the one that takes the
// backups. No backup begins while an operation changes the members.

import AgentProtocol
import Backup
import Crypto
import Host
import IO
import Linux
import Operations
import Primitives
import Rules

struct BackupWorkerSupervisor {
    private let machine: Machine
    private let failedWorkers: [String]

    init(_ host: ManagedHost) {
        machine = host.machine
        failedWorkers = host.health.backupWorkers.failed
    }

    /// An operation that has stopped may stay open over a weekend, and backups must not stop for that long.
    private static let holdSecondsMax: Int64 = 3600

    func update() {
        guard let record = machine.knownRecord else { return }
        let inventory = machine.renderedInventory
        let isWanted = record.activeMembership?.member(named: machine.name)?.wasStarted == true && inventory?.backup != nil
        machine.fileErrors.reporting {
            // The report has the time since which backups are expected, which starts anew when they are configured again.
            if let inventory, inventory.backup == nil { try machine.disk.remove(machine.paths.backups + "/" + BackupRunner.reportName) }
            guard isWanted else { return }
            try updateHoldFile(record.openOperation)
            try updateFailedWorkers()
        }
        if isWanted { machine.fileErrors.reporting { try updateCredentials(record) } }
        machine.fileErrors.reporting {
            guard try machine.backend.isBackupWorkerRunning(machine.cluster) != isWanted else { return }
            try machine.backend.setBackupWorkerRunning(machine.cluster, isWanted)
        }
    }

    /// The worker cannot read the agent's key, and gets one of its own. It restarts when the file changes.
    private func updateCredentials(_ record: ClusterRecord) throws {
        let (paths, agent) = (machine.paths, try machine.parsedFiles.certificates(machine.paths.certificate)[0])
        let cas = try machine.parsedFiles.certificates(paths.ca)
        let trust = BackupTrust(cas: try cas + record.backupCAs(before: cas), distrustedHosts: record.evicted)
        // A file that cannot be used is replaced.
        let stored = bestEffort {
            try BackupCredentials(try machine.disk.read(paths.backupSigner, bytesMax: 1 << 20), source: paths.backupSigner)
        }
        let isOwned = try machine.serverOwner.map { try machine.disk.statusIfExists(paths.backupSigner)?.user == $0.user } ?? true
        // A restore would reject what an unlisted certificate signs, so the earlier one stays in use until the new one is listed.
        let isListed = record.agents.admits(machine.name, serial: Hexadecimal.encode(agent.serial))
        guard !isOwned || stored.map({ isListed && !$0.isCurrent(agent: agent, trust: trust) }) != false else { return }
        let credentials = try BackupCredentials(agent: agent, agentKey: try machine.pki.key(paths.key), trust: trust)
        let new = paths.backupSigner + ".new"
        try machine.disk.write(Array(credentials.json.text().utf8), to: new, mode: 0o600)
        try machine.chownToServer(new)
        try machine.disk.rename(new, to: paths.backupSigner)
    }

    private func updateFailedWorkers() throws {
        // The operator's command repeats its request on the host that takes over.
        if failedWorkers.contains(machine.name) { try machine.disk.remove(machine.paths.backups + "/" + BackupRunner.requestFileName) }
        let path = machine.paths.backups + "/" + BackupRunner.failedWorkersName
        let content = Array(failedWorkers.map { $0 + "\n" }.joined().utf8)
        guard try machine.disk.readIfExists(path) ?? [] != content else { return }
        // Before the worker's first run there is no directory.
        _ = try FileSystem.ifExists { () throws(SystemError) in try machine.disk.write(content, to: path, mode: 0o644) }
    }

    private func updateHoldFile(_ operation: AgentPB.Operation?) throws {
        let path = machine.paths.backups + "/" + BackupRunner.holdName
        let lastStep = try machine.disk.statusIfExists(machine.paths.recordCopy)?.modified ?? 0
        let isBusy = operation != nil && operation?.kind != BackupRequest.kind && abs(machine.now - lastStep) < Self.holdSecondsMax
        if try isBusy == machine.disk.exists(path) { return }
        guard isBusy else { return try machine.disk.remove(path) }
        // Before the worker's first run there is no directory, and nothing to hold back.
        _ = try FileSystem.ifExists { () throws(SystemError) in try machine.disk.write([], to: path, mode: 0o644) }
    }
}
