// Detects data of another member. The server is not started on it.

import Linux

enum DataOwnerCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        machine.knownRecord.flatMap(MemberData(machine).ownershipProblem).map { HealthFinding(problem: .foreignData, evidence: $0) }
    }
}
