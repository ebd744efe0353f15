// Notices a server that crashes again and again, whatever state its unit reports between two starts.

import Planner

enum RestartLook: HostLook {
    static func look(_ member: MemberSite, _ host: HostKeeper) -> Finding? {
        let watch = host.cluster(member.cluster).restartWatch
        guard watch.isCircle else { return nil }
        return Finding(
            trouble: .restarts,
            evidence: "the server was restarted \(watch.count) times in \(RestartWatch.window / 60) minutes\(member.unit.said)",
            remedy: "on \(host.host.name): journalctl -u covey-server@\(member.cluster)")
    }
}
