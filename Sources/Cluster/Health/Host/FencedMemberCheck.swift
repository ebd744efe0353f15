// Detects a member whose data was restored from an old copy. It responds, but does not vote.

import Linux

enum FencedMemberCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // The server creates this file when it fences itself, and removes it when it has caught up.
        guard try machine.disk.exists(member.data + "/member/fenced") else { return nil }
        return HealthFinding(
            problem: .oldData,
            evidence: "the member is fenced and does not vote: its data is older than writes it has acknowledged. "
                + "It catches up automatically while another member is leader")
    }
}
