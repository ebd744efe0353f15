// Data of another member, which somebody put here: the server does not start on it, and says so once.

import Linux
import Planner

enum DataOwnerCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding? {
        let hosted = host.cluster(member.cluster)
        // A ledger that cannot be read is told by the steps. The evidence has both ways out: which is right only people know.
        guard let ledger = try? hosted.records.ledger(), let foreign = try hosted.data.ownershipMismatch(ledger) else { return nil }
        return HealthFinding(problem: .foreignData, evidence: foreign, remedy: "")
    }
}
