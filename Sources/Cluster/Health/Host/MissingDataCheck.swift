// Detects when a member's data directory is gone. The server may still be running without noticing.

import Linux
import Rules

enum MissingDataCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        if HealthProblem.isDataQuarantined(by: machine.knownRecord?.operation, member.unit) { return nil }
        let data = member.data + "/member"
        var gone: String?
        for path in [data, member.log] where try !machine.disk.exists(path) { gone = gone ?? path }
        guard let gone else { return nil }
        let loss =
            member.unit.mainProcess > 0
            ? ", but the server is still running: data that only this server has will be lost when it exits" : ""
        return HealthFinding(
            problem: .data, evidence: "\(machine.displayPath(gone)) is missing\(loss)")
    }
}
