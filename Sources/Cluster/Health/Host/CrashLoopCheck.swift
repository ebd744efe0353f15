// Detects a server that crashes again and again, whatever state its unit reports between two starts.

import Rules

enum CrashLoopCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) -> HealthFinding? {
        let watch = member.crashLoopDetector
        guard watch.isCrashLooping else { return nil }
        let reason = member.exitMessage.isEmpty ? "" : "; last log message: \(member.exitMessage)"
        return HealthFinding(
            problem: .restarts,
            evidence:
                "the server was restarted \(watch.count) times in \(CrashLoopDetector.window / 60) minutes\(reason)"
                + "; see journalctl -u covey-server@\(machine.cluster)")
    }
}
