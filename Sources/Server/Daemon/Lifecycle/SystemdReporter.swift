// Notifies systemd of readiness, pings its watchdog, and keeps a one-line status up to date.

import Linux
import Primitives
import Replica
import Systemd
import TLS

final class SystemdReporter {
    private let manager = SystemdNotifier()
    private let member: Replica
    private let certificates: [TLSContext]
    private var lastStatus = ""
    private var isReady = false

    init(_ member: Replica, _ certificates: [TLSContext]) {
        self.member = member
        self.certificates = certificates
        if manager.isPresent { scheduleUpdate() }
    }

    /// Returns nil if systemd was notified or is not the supervisor.
    func ready() -> SystemError? {
        isReady = true
        lastStatus = line()
        do throws(SystemError) { try manager.ready(status: lastStatus) } catch { return error }
        if let interval = manager.watchdogInterval { pingWatchdog(every: interval / 2) }
        return nil
    }

    /// Reports a fatal error to systemd. `systemctl status` shows it until the server runs again.
    static func failed(_ reason: String) { try? SystemdNotifier().stopping(status: reason) }

    func stopping() { try? manager.stopping(status: "stopping") }

    private func pingWatchdog(every interval: UInt64) {
        try? manager.watchdog()
        member.loop.schedule(after: interval) { [weak self] in self?.pingWatchdog(every: interval) }
    }

    private func scheduleUpdate() {
        member.loop.schedule(after: 2_000_000_000) { [weak self] in
            guard let self, !member.isStopped else { return }
            if case let text = line(), text != lastStatus {
                lastStatus = text
                try? manager.status(text)
            }
            scheduleUpdate()
        }
    }

    /// Such as `kv2 and kv3 are unreachable`; nil if this member is connected to all voters.
    private var unreachableVoters: String? {
        let absent = member.state.membership.voters.filter { member.leadership.connectivity($0.id) == .disconnected }
        let names = absent.map { $0.name.isEmpty ? $0.peerURLs.first ?? "\($0.id)" : $0.name }.sorted()
        guard let last = names.last else { return nil }
        return names.count == 1 ? "\(last) is unreachable" : "\(names.dropLast().joined(separator: ", ")) and \(last) are unreachable"
    }

    private func line() -> String {
        let role = member.raft.isLearner ? "learner" : member.raft.isLeader ? "leader" : "follower"
        var parts = [isReady ? role : "starting as a \(role): catching up, and checking its data"]
        if !member.hasLeader {
            parts = [(isReady ? "NO LEADER, " : "") + "waiting for a quorum" + (unreachableVoters.map { ": \($0)" } ?? "")]
        } else if let unreachableVoters {
            parts.append(unreachableVoters)
        }
        if member.raft.fencedAfter != nil { parts.append("FENCED: lost acknowledged data and does not vote") }
        if let problem = member.stalls.problem { parts.append("STALLED: \(problem.explanation)") }
        if let leader = member.state.membership[member.raft.leader], !member.raft.isLeader { parts.append("leader \(leader.name)") }
        parts.append("\(member.state.membership.voters.count) voters")
        parts.append("lag \(member.raft.commitIndex - min(member.raft.commitIndex, member.state.appliedIndex))")
        parts.append("db \(member.store.usedBytes / 1_048_576) MiB")
        let now = Int64(Clock.wall() / 1_000_000_000)
        if let seconds = certificates.compactMap({ $0.certificate?.secondsLeft(now: now) }).min() {
            parts.append("certificate \(seconds / 86_400) d")
        }
        for alarm in member.state.alarms.list() { parts.append("ALARM \(alarm.type == .nospace ? "NOSPACE" : "CORRUPT")") }
        return parts.joined(separator: ", ")
    }
}
