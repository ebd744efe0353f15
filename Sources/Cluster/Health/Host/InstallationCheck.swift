// Detects that a unit file or the server's user was deleted. A unit that runs does not notice, but it cannot be started again.

import Linux

enum InstallationCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        try evaluate(machine)
    }

    static func evaluate(_ machine: Machine) throws(SystemError) -> HealthFinding? {
        let missing = try machine.backend.missingParts()
        guard !missing.isEmpty else { return nil }
        return HealthFinding(problem: .installation, evidence: "Covey's installation lacks \(missing.joined(separator: ", "))")
    }
}
