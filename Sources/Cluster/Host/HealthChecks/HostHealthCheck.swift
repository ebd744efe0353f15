// Checks by the agent for problems that the member does not report. Each has its own file and an entry in `HostHealthCheckRegistry`.
// Findings appear in `covey status` and `covey doctor`, in the agent's status line, in the metrics, and in the journal when they begin and
// end. `HealthProblem` decides how serious they are.

import Inventory
import Linux
import Planner
import Protobuf

protocol HostHealthCheck: SendableMetatype {
    /// Called on the host's thread every few seconds, so it must be fast. Returns nil when all is well. An error becomes the
    /// finding `file.unreadable`.
    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding?
}

enum HostHealthCheckRegistry {
    static let all: [any HostHealthCheck.Type] = [
        DiskSpaceCheck.self, MissingDataCheck.self, StoreDamageCheck.self, DataOwnerCheck.self, FencedMemberCheck.self, CrashLoopCheck.self,
        BackupHealthCheck.self,
    ]
}

struct HealthFinding {
    var problem: HealthProblem
    /// What was found.
    var evidence: String
    /// What to do about it.
    var remedy: String

    var check: AgentPB.Check {
        AgentPB.Check(name: problem.rawValue, verdict: problem.verdict, evidence: evidence, remedy: remedy)
    }
}

extension HealthFinding {
    /// Nil if there are no errors.
    init?(fileErrors: Set<String>, on host: String) {
        guard !fileErrors.isEmpty else { return nil }
        self.init(
            problem: .unreadableFile, evidence: "the agent cannot access a file: \(fileErrors.sorted().joined(separator: "; "))",
            remedy: "check the file, its permissions and its disk on \(host)")
    }
}

/// A member that was started, and the place of its data.
struct HealthCheckContext {
    var cluster: String
    var inventory: Inventory?
    var unit: AgentPB.UnitState
    /// An absolute path that includes the agent's root.
    var data: String
    var log: String
}
