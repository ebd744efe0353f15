// Notices when a member's data folder is gone. The server may still be running without noticing.

import Crypto
import Linux
import Planner

enum MissingDataCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding? {
        if HealthProblem.isDataQuarantined(by: host.lastOperation(member.cluster), member.unit) { return nil }
        let data = member.data + "/member"
        var gone: String?
        for path in [data, member.log] where try !FileSystem.exists(path) { gone = gone ?? path }
        guard let gone else { return nil }
        let loss =
            member.unit.mainProcess > 0
            ? ", but the server is still running: data that only this server has will be lost when it exits" : ""
        return HealthFinding(
            problem: .data, evidence: "\(host.displayPath(gone)) is missing\(loss)", remedy: "covey member rebuild \(host.host.name)")
    }
}
