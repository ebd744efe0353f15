// Names an administrator's drop-ins if the server does not start. They would also apply to a new member on this host.

import Linux
import Rules

enum UnitOverrideCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard member.crashLoopDetector.isCrashLooping, member.unit.active != "active" else { return nil }
        let paths = try dropIns(machine)
        guard !paths.isEmpty else { return nil }
        return HealthFinding(
            problem: .unitOverride,
            evidence: "its server does not start with local overrides. Correct or remove \(paths.joined(separator: ", "))")
    }

    /// The drop-ins of the server's unit that Covey does not write.
    static func dropIns(_ machine: Machine) throws(SystemError) -> [String] {
        guard machine.backend.name == "systemd" else { return [] }
        var paths: [String] = []
        for instance in [machine.cluster, ""] {
            let directory = "/etc/systemd/system/covey-server@\(instance).service.d"
            let names = try machine.disk.namesIfExists(in: machine.paths.root + directory)
            paths += names.filter { $0.hasSuffix(".conf") && $0 != "50-inventory.conf" }.map { "\(directory)/\($0)" }
        }
        return paths
    }
}
