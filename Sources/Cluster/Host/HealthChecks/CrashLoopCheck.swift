// Notices a server that crashes again and again, whatever state its unit reports between two starts.

import Planner

enum CrashLoopCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ host: HostState) -> HealthFinding? {
        let watch = host.cluster(member.cluster).crashLoopDetector
        guard watch.isCrashLooping else { return nil }
        return HealthFinding(
            problem: .restarts,
            evidence:
                "the server was restarted \(watch.count) times in \(CrashLoopDetector.window / 60) minutes\(member.unit.lastLogSuffix)",
            remedy: "on \(host.host.name): journalctl -u covey-server@\(member.cluster)")
    }
}
