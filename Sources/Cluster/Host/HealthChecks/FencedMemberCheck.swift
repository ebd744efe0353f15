// A member whose data was put back from an old copy: it answers, and is no vote that anybody can count on.

import Crypto
import Linux
import Planner

enum FencedMemberCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding? {
        // The server writes it before it falls silent, and removes it when it has everything again.
        guard try FileSystem.exists(member.data + "/member/fenced") else { return nil }
        return HealthFinding(
            problem: .oldData, evidence: "the member is fenced and does not vote: its data is older than writes it has acknowledged",
            remedy: "it catches up automatically while another member is leader; if there is no leader: covey recover plan")
    }
}
