// Detects unit files that were deleted. A unit that runs does not notice, but it cannot be started again.

import Linux

enum MissingUnitCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        let missing = try machine.backend.missingUnits()
        guard !missing.isEmpty else { return nil }
        return HealthFinding(problem: .missingUnit, evidence: "Covey's installation lacks \(missing.joined(separator: ", "))")
    }
}
