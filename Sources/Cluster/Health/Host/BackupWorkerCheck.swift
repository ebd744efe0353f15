// Detects a backup worker that cannot do its work. That matters on every member's host, because any of them may be elected next.

import Backup
import BackupModel
import Inventory
import Linux
import Rules

enum BackupWorkerCheck: HostHealthCheck {
    /// A worker reports every second, but has the lowest priority on its host.
    static let silenceSecondsMax: Int64 = 60
    /// The supervisor is asked only about a worker whose report is late.
    private static let lateSeconds: Int64 = 3

    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard member.inventory?.backup != nil else { return nil }
        if let path = try FilePermissionCheck(machine).unreadableBackupCredentials().first {
            return HealthFinding(problem: .backupCredentials, evidence: "the backup worker cannot read \(machine.displayPath(path))")
        }
        let silence = try machine.backupReport().map { machine.now - $0.written.seconds } ?? .max
        guard silence > lateSeconds else { return nil }

        let journal = "see journalctl -u covey-backup@\(machine.cluster)"
        if let failure = machine.fileErrors.reporting(else: nil, { try machine.backend.backupWorkerFailure(machine.cluster) }) {
            let overrides = try OwnUnit.backupWorker.dropIns(on: machine)
            guard overrides.isEmpty else {
                let advice = "Correct or remove \(overrides.joined(separator: ", "))"
                return HealthFinding(problem: .backupOverride, evidence: "its backup worker does not start with local overrides. \(advice)")
            }
            return HealthFinding(problem: .backupWorker, evidence: "its backup worker has failed (\(failure)); \(journal)")
        }
        guard min(silence, member.secondsWithBackups) > silenceSecondsMax else { return nil }
        if let space = machine.disk.space(at: machine.paths.backups), space.freeBytes < 1 << 20 {
            let evidence =
                "its backup worker cannot write: the disk of \(machine.displayPath(machine.paths.backups)) is full. Free some space"
            return HealthFinding(problem: .backupWorker, evidence: evidence)
        }
        return HealthFinding(problem: .backupWorker, evidence: "its backup worker has not reported for over a minute; \(journal)")
    }
}
