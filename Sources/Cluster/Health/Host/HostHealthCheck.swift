// Checks by the agent for problems that the member does not report. Each has its own file and an entry in `HostHealthCheckRegistry`.
// Findings appear in `covey status` and `covey doctor`, in the agent's status line, in the metrics, and in the journal when they begin and
// end. `HealthProblem` decides how serious they are.

import AgentProtocol
import Inventory
import Linux
import Rules

protocol HostHealthCheck: SendableMetatype {
    /// Called every few seconds, so it must be fast. Nil if there is no finding. An error becomes the finding `file.unreadable`.
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding?
}

enum HostHealthCheckRegistry {
    static let all: [any HostHealthCheck.Type] = [
        ReadOnlyDiskCheck.self, DiskSpaceCheck.self, MissingDataCheck.self, StoreDamageCheck.self, DataOwnerCheck.self,
        FencedMemberCheck.self, PathAccessCheck.self, PortCheck.self, CrashLoopCheck.self, UnitOverrideCheck.self, InstallationCheck.self,
        BackupWorkerCheck.self, BackupHealthCheck.self, CAExpiryCheck.self, AgentIdentityCheck.self, DescriptorCheck.self,
        NestedMountCheck.self,
    ]
}

struct HealthFinding {
    var problem: HealthProblem
    /// What was found.
    var evidence: String

    var check: AgentPB.Check {
        AgentPB.Check(name: problem.rawValue, verdict: problem.verdict, evidence: evidence)
    }
}

extension HealthFinding {
    /// Nil if there are no errors.
    init?(fileErrors: Set<String>) {
        guard !fileErrors.isEmpty else { return nil }
        self.init(
            problem: .unreadableFile, evidence: "the agent cannot access a file: \(fileErrors.sorted().joined(separator: "; "))")
    }
}

/// A member that has been started, and the paths of its data.
struct HealthCheckContext {
    var inventory: Inventory?
    var unit: AgentPB.UnitState
    /// An absolute path that includes the agent's root.
    var data: String
    var log: String
    var crashLoopDetector = CrashLoopDetector()
    /// The last log message of the server's previous process; empty if unknown.
    var exitMessage = ""
    /// For how long this agent has seen the member run with backups configured.
    var secondsWithBackups: Int64 = 0
    var backupWorkers = BackupWorkers()
}
