// Runs the process that takes backups. It runs on every host with a member if the inventory names a target, and the processes
// decide among themselves whose turn it is. No backup begins while an operation changes members.

import Backup
import Crypto
import Glibc
import Host
import Linux
import Operations
import Planner
import Protobuf

struct BackupWorkerSupervisor: PeriodicTask {
    let service: AgentService

    struct Job: Sendable {
        var cluster: String
        var isWanted: Bool
    }

    func due(_ hostState: HostState) -> [(key: String, job: Job)] {
        hostState.clusters.compactMap { cluster in
            // The steps report a ledger that cannot be read; nothing is changed meanwhile.
            guard let ledger = try? hostState.ledger(cluster) else { return nil }
            let isMember = ledger.state == .active && ledger.members.contains { $0.name == hostState.host.name && $0.wasStarted }
            let inventory = hostState.storedInventory(cluster)
            let isWanted = isMember && inventory?.backup != nil
            // The time since which backups are expected starts anew when they are configured again.
            hostState.fileErrors.reporting {
                if let inventory, inventory.backup == nil {
                    try FileSystem.remove(hostState.directories.backups(cluster) + "/" + BackupRunner.reportName)
                }
                if isWanted { try updateHoldFile(hostState, cluster) }
            }
            guard let runs = try? hostState.backend.isBackupWorkerRunning(cluster), runs != isWanted else { return nil }
            return (cluster, Job(cluster: cluster, isWanted: isWanted))
        }
    }

    /// An operation that stopped midway may wait for somebody over a weekend, and backups must not stop for so long.
    private static let holdSecondsMax: Int64 = 3600

    /// A file the process looks for.
    private func updateHoldFile(_ hostState: HostState, _ cluster: String) throws {
        let path = hostState.directories.backups(cluster) + "/" + BackupRunner.holdName
        let operation = try hostState.cluster(cluster).records.lastOperation()
        let isBusy =
            operation?.state == "open" && operation?.kind != BackupNowCommand.name
            && hostState.now - (operation?.changed ?? 0) < Self.holdSecondsMax
        if try isBusy == FileSystem.exists(path) { return }
        guard isBusy else { return try FileSystem.remove(path) }
        // Before the first run of the process there is no folder, and nothing to hold back.
        _ = try FileSystem.ifExists { () throws(SystemError) in try FileSystem.write([], to: path, mode: 0o644) }
    }

    func perform(_ job: Job) async {
        await service.host { hostState in
            // That process may not read the agent's own files, and an adopted member has none of ours. If this fails, it says so.
            if job.isWanted {
                hostState.fileErrors.reporting {
                    try FileSystem.write(Array(hostState.host.name.utf8), to: hostState.directories.hostNameFile(job.cluster), mode: 0o644)
                }
            }
            do throws(SupervisorError) { try hostState.backend.setBackupWorkerRunning(job.cluster, job.isWanted) } catch {
                TerminalOutput.error("covey agent: backups of \(job.cluster): \(error)\n")
            }
        }
    }
}
