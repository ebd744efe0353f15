// Names an administrator's drop-ins if the server does not start. They would also apply to a new member on this host.

import Linux
import Rules

enum UnitOverrideCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard member.crashLoopDetector.isCrashLooping, member.unit.active != "active" else { return nil }
        let paths = try OwnUnit.server.dropIns(on: machine)
        guard !paths.isEmpty else { return nil }
        return HealthFinding(
            problem: .unitOverride,
            evidence: "its server does not start with local overrides. Correct or remove \(paths.joined(separator: ", "))")
    }
}
