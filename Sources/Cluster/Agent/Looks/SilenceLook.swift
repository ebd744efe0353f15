// A member whose data was put back from an old copy: it answers, and is no vote that anybody can count on.

import Crypto
import Planner

enum SilenceLook: HostLook {
    static func look(_ member: MemberSite, _ host: HostKeeper) -> Finding? {
        // The server writes it before it falls silent, and removes it when it has everything again.
        guard KeyFile.exists(member.data + "/member/silent") else { return nil }
        return Finding(
            trouble: .oldData, evidence: "its data is older than what it has acknowledged, so it does not vote",
            remedy: "it catches up by itself while another member leads; when none does: covey recover plan")
    }
}
