// Problems that a member does not report itself. The agent's host health checks detect them, and they appear in `covey status`, `covey
// doctor`, the metrics and the journal.

import Advice
import AgentProtocol
import Protobuf

package enum HealthProblem: String, Sendable, CaseIterable {
    case disk = "disk.full"
    case readOnlyDisk = "disk.read-only"
    case missingMount = "disk.unmounted"
    case nestedMount = "disk.nested-mount"
    case data = "data.gone"
    case damagedData = "data.damaged"
    case foreignData = "data.owner"
    case oldData = "data.old"
    case unreadableFile = "file.unreadable"
    case restarts = "unit.restarts"
    case unitOverride = "unit.override"
    case closedPath = "unit.access"
    case descriptors = "unit.descriptors"
    case portInUse = "port.in-use"
    case installation = "installation.incomplete"
    case agentIdentity = "agent.identity"
    case backups = "backup.none"
    case backup = "backup.missed"
    case backupTarget = "backup.target"
    case backupDamage = "backup.damaged"
    case backupRival = "backup.shared"
    case backupKey = "backup.key"
    case backupWorker = "backup.worker"
    case backupOverride = "backup.override"
    case backupCredentials = "backup.credentials"
    case growth = "space.growth"
    case spaceExhausted = "space.exhausted"
    case healingBlocked = "healing.blocked"
    case renewal = "certificate.renewal"
    case expiredCertificate = "certificate.expired"
    case caExpiry = "ca.expiry"
    case webhook = "webhook.failing"
    /// Not a problem: what the agent is waiting for.
    case waiting = "healing.waiting"
    /// Not a problem: the state of backups is reported even when they are fine.
    case backupsAreGood = "backup.verified"

    /// They keep a server from starting until an administrator repairs the host.
    package static let startObstacles: [HealthProblem] = [.missingMount, .closedPath, .portInUse, .unitOverride]
    package static let backupObstacles: [HealthProblem] = [.backupOverride, .backupWorker]

    /// A finding and a note both say this, and the status line shows it once.
    static func pendingReplacement(of host: String) -> String {
        "the agents will replace \(host) unless it returns within spec.policy.replaceAfter"
    }

    /// Whether it is the same problem, whichever hosts report it.
    var concernsCluster: Bool { [.growth, .spaceExhausted, .healingBlocked, .caExpiry].contains(self) }

    /// `fail`: the cluster is at risk; `warn`: it is degraded.
    package var verdict: AgentPB.Check.Verdict {
        switch self {
        case .disk, .data, .damagedData, .foreignData, .oldData, .unreadableFile, .restarts, .installation, .backups, .expiredCertificate:
            .fail
        case .readOnlyDisk, .missingMount, .unitOverride, .closedPath, .portInUse, .descriptors: .fail
        case .backup, .backupTarget, .backupDamage, .backupRival, .growth, .healingBlocked, .caExpiry, .renewal, .nestedMount: .warn
        case .backupKey, .backupWorker, .backupOverride, .backupCredentials, .spaceExhausted, .agentIdentity, .webhook: .warn
        case .backupsAreGood, .waiting: .pass
        }
    }

    /// Whether the finding prevents `covey apply` from reporting "Nothing to do". Restarts count only while the member is unhealthy.
    package func blocksNothingToDo(isHealthy: Bool) -> Bool {
        switch self {
        case .disk, .data, .damagedData, .foreignData, .oldData, .unreadableFile, .installation, .unitOverride, .portInUse: true
        case .readOnlyDisk, .missingMount, .closedPath: true
        case .restarts, .descriptors: !isHealthy
        case .backups, .backup, .backupTarget, .backupDamage, .backupsAreGood, .growth, .healingBlocked, .caExpiry, .waiting: false
        case .renewal, .expiredCertificate, .backupWorker, .backupOverride, .backupCredentials, .spaceExhausted, .agentIdentity: false
        case .backupRival, .backupKey, .webhook, .nestedMount: false
        }
    }

    /// Whether missing data is expected: an operation stops a member and quarantines its data before it updates the cluster record.
    package static func isDataQuarantined(by operation: AgentPB.Operation?, _ unit: AgentPB.UnitState?) -> Bool {
        operation?.state == "open" && (unit?.mainProcess ?? 0) == 0
    }

    /// Nil if the finding's text says what to check.
    package func remedy(on host: String, of cluster: String) -> Remedy? {
        switch self {
        case .disk, .unreadableFile: .checkDisk(host: host)
        case .readOnlyDisk: .readKernelLog(host: host)
        case .missingMount: .mountDisks(host: host)
        case .data, .damagedData, .foreignData, .oldData: .rebuild(host: host)
        case .restarts, .backupsAreGood, .backupRival, .backupKey, .growth, .spaceExhausted, .healingBlocked, .caExpiry, .waiting: nil
        case .webhook, .closedPath, .nestedMount: nil
        case .backups, .backup, .backupTarget, .backupDamage: .backUpNow
        case .backupWorker: .restartServer(host: host, unit: "covey-backup@\(cluster)")
        case .descriptors: .restartServer(host: host, unit: "covey-server@\(cluster)")
        case .backupCredentials: .apply
        case .unitOverride, .backupOverride: .reloadUnits(host: host)
        case .portInUse: .findListeners(host: host)
        case .installation, .agentIdentity: .enroll(host: host)
        case .renewal: .renewCertificates(host: host)
        case .expiredCertificate: .repairCertificates(host: host)
        }
    }

    /// A generic message, for callers that know only the finding's name.
    package var text: String {
        switch self {
        case .disk: "one of its disks is full"
        case .readOnlyDisk: "one of its file systems is read-only"
        case .missingMount: "the file system of its data is not mounted"
        case .nestedMount: "a mount point inside its data prevents a restore or a rebuild"
        case .data: "its data is gone"
        case .damagedData: "parts of its data are damaged"
        case .foreignData: "its data belongs to another member"
        case .oldData: "its data is older than what it has acknowledged"
        case .unreadableFile: "the agent cannot access a file"
        case .restarts: "its server keeps crashing"
        case .unitOverride: "its server does not start with local overrides of its unit"
        case .closedPath: "its server may not enter a directory, or run its binary"
        case .descriptors: "its server is running out of file descriptors"
        case .portInUse: "another process listens on a port of its server"
        case .installation: "Covey's installation is incomplete"
        case .agentIdentity: "the agent cannot load its key or its certificates"
        case .backups: "there is no verified backup"
        case .backup: "a backup was missed"
        case .backupTarget: "backups cannot be uploaded to their target"
        case .backupDamage: "a backup target has damaged or lost a file"
        case .backupRival: "a second cluster with this identity uses a backup target"
        case .backupKey: "backups are encrypted to an exposed key"
        case .backupWorker: "its backup worker does not work"
        case .backupOverride: "its backup worker does not start with local overrides of its unit"
        case .backupCredentials: "its backup worker cannot read its credentials"
        case .spaceExhausted: "the agents cannot reclaim enough space"
        case .growth: "its store will soon reach the quota"
        case .healingBlocked: "self-healing needs an operator"
        case .renewal: "its certificates cannot be renewed"
        case .expiredCertificate: "a certificate has expired, so new connections fail"
        case .caExpiry: "a CA expires soon"
        case .webhook: "its webhook fails"
        case .waiting: "maintenance is waiting"
        case .backupsAreGood: "backups are verified"
        }
    }
}
