// Runs the members of a local cluster as child processes: starts, watches, restarts and stops them. It uses one loop and prints one
// line per event.
//
//     starting --all healthy--> verifying --------> serving --signal--> stopping --all ended--> over
//        \------------------------- time-out, failed verification ---------^

import AgentAPI
import ClusterIO
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Transport

final class LocalCluster {
    private enum Stage { case starting, verifying, serving, stopping }

    private static let second: UInt64 = 1_000_000_000
    private static let stopLimit = 20 * second
    private static let verificationAttemptsMax = 8

    private let loop: EventLoop
    private let credentials: TLSCredentials
    private let binary: String
    private let members: [LocalMember]
    private let events: ProgressLog
    private let readyLimit: UInt64
    /// Checks whether this is the expected cluster, once all members are healthy.
    private let verify: @Sendable () async -> Result<BootstrapVerifier.VerifiedCluster, BootstrapVerifier.Failure>
    /// Called when the cluster has been verified to be the expected one. Returns false when that cannot be recorded; the cluster must
    /// not serve then.
    private let onVerified: (BootstrapVerifier.VerifiedCluster) -> Bool
    /// Called with the leader's name when all members serve.
    private let ready: (String) -> Void
    private let isNew: Bool
    private let quorum: Int

    private var stage = Stage.starting
    private var exitCode: Int32 = 0
    private var startedAt: UInt64 = 0
    private var verificationAttempts = 0
    private var signals: SignalHandler?
    private var stopping: LocalMember?
    private var lastLeader = ""

    init(
        loop: EventLoop, credentials: TLSCredentials, binary: String, members: [LocalMember], events: ProgressLog, isNew: Bool,
        quorum: Int,
        readyLimit: UInt64,
        verify: @escaping @Sendable () async -> Result<BootstrapVerifier.VerifiedCluster, BootstrapVerifier.Failure>,
        onVerified: @escaping (BootstrapVerifier.VerifiedCluster) -> Bool, ready: @escaping (String) -> Void
    ) {
        self.loop = loop
        self.credentials = credentials
        self.binary = binary
        self.members = members
        self.events = events
        self.isNew = isNew
        self.quorum = quorum
        self.readyLimit = readyLimit
        self.verify = verify
        self.onVerified = onVerified
        self.ready = ready
    }

    /// Runs until a signal ends it, and returns the exit code.
    func run() -> Int32 {
        do throws(SystemError) {
            signals = try SignalHandler(loop, [SIGTERM, SIGINT, SIGHUP, SIGCHLD]) { [unowned self] in received($0) }
        } catch {
            events.log("cannot watch signals: \(error)")
            return 1
        }
        startedAt = Clock.monotonic()
        for member in members { start(member) }
        loop.schedule(after: readyLimit) { [unowned self] in timeOut() }
        loop.schedule(after: Self.second / 10) { [unowned self] in poll() }
        loop.run()
        return exitCode
    }

    // MARK: Processes

    private func start(_ member: LocalMember) {
        guard stage != .stopping else { return }
        LogTail.rotate(member.log, atBytes: 16 << 20)
        member.logOffset = LogTail.size(member.log)
        member.startedAt = Clock.monotonic()
        member.view = nil
        do throws(SystemError) {
            let process = try SupervisedProcess.start(binary, member.arguments, log: member.log)
            member.phase = .running(process)
            events.log(member.host.name, "started (pid \(process.id))")
        } catch {
            events.log(member.host.name, "cannot be started: \(error)")
            startLater(member)
        }
    }

    private func startLater(_ member: LocalMember) {
        member.phase = .waiting
        member.loggedHealth = nil
        let delay = member.policy.delay(afterRun: Clock.monotonic() &- member.startedAt)
        events.log(member.host.name, "restarting in \(ProgressLog.seconds(delay))")
        loop.schedule(after: delay) { [unowned self, unowned member] in
            if member.phase == .waiting { start(member) }
        }
    }

    private func received(_ signal: Int32) {
        switch signal {
        case SIGCHLD: reapChildren()
        default:
            if stage == .stopping {
                events.log("killing the remaining members")
                for member in members { member.process?.send(SIGKILL) }
            } else {
                stop(code: 0, "stopping all members, the leader last")
            }
        }
    }

    private func reapChildren() {
        for member in members {
            guard let process = member.process, let exit = process.exit() else { continue }
            member.phase = .stopped
            member.view = nil
            if stage == .stopping {
                events.log(
                    member.host.name, exit == .code(0) || exit == .signal(SIGTERM) ? "stopped" : "ended with \(exit)")
                if stopping === member { stopping = nil }
                continue
            }
            let why = LogTail.lastError(member.log, from: member.logOffset).map { ": \($0)" } ?? ""
            events.log(member.host.name, "ended with \(exit)\(why)")
            startLater(member)
        }
        if stage == .stopping && stopping == nil { stopNext() }
    }

    // MARK: Monitoring

    private func poll() {
        guard stage != .stopping else { return }
        let hosts = members.filter { $0.process != nil }.map(\.host)
        let (credentials, mailbox, back) = (credentials, loop.mailbox, EventLoopBound(self))
        Task {
            let seen = await [String: MemberView].observe(hosts, credentials)
            mailbox.post { back.value.handle(seen) }
        }
    }

    private func handle(_ views: [String: MemberView]) {
        guard stage != .stopping else { return }
        for member in members where member.process != nil {
            guard let view = views[member.host.name] else { continue }
            member.view = view
            logHealth(member)
        }
        logLeader()
        if stage == .starting && members.allSatisfy(\.isHealthy) { verifyCluster() }
        let isQuick = stage != .serving || !members.allSatisfy(\.isHealthy)
        loop.schedule(after: isQuick ? Self.second / 4 : 2 * Self.second) { [unowned self] in poll() }
    }

    private func logHealth(_ member: LocalMember) {
        guard let view = member.view, view.health != member.loggedHealth else { return }
        switch view.health {
        case .healthy: events.log(member.host.name, "healthy")
        case .unhealthy(let reason):
            // A starting member has no leader yet, which is not worth reporting.
            if stage == .starting || member.loggedHealth == nil { return }
            events.log(member.host.name, "unhealthy: \(reason)")
        case .down(let reason), .unknown(let reason):
            if stage == .starting || member.loggedHealth == nil { return }
            events.log(member.host.name, "unreachable: \(reason)")
        }
        member.loggedHealth = view.health
    }

    private func logLeader() {
        guard let leader = members.first(where: { $0.isLeader && $0.isHealthy }), let facts = leader.view?.facts else {
            return
        }
        let text = "is the leader, term \(facts.term)"
        if lastLeader != leader.host.name + text { events.log(leader.host.name, text) }
        lastLeader = leader.host.name + text
    }

    // MARK: Verification

    private func verifyCluster() {
        stage = .verifying
        let (verify, mailbox, back) = (verify, loop.mailbox, EventLoopBound(self))
        Task {
            let result = await verify()
            mailbox.post { back.value.handleVerification(result) }
        }
    }

    private func handleVerification(_ result: Result<BootstrapVerifier.VerifiedCluster, BootstrapVerifier.Failure>) {
        guard stage == .verifying else { return }
        switch result {
        case .success(let facts):
            guard onVerified(facts) else { return stop(code: 1, "stopping: the new cluster cannot be recorded") }
            stage = .serving
            let leader = members.first(where: \.isLeader)?.host.name ?? "unknown"
            let seconds = ProgressLog.seconds(Clock.monotonic() &- startedAt)
            events.log(
                "ready after \(seconds): \(members.count) of \(members.count) members healthy, leader \(leader)")
            ready(leader)
        case .failure(let failure):
            verificationAttempts += 1
            events.log("cluster not verified yet: \(failure)")
            if verificationAttempts >= Self.verificationAttemptsMax {
                return stop(code: 1, "stopping: this is not the expected cluster")
            }
            // A member may have ended in the meantime. The verification is repeated when all are healthy.
            stage = .starting
        }
    }

    private func timeOut() {
        guard stage == .starting else { return }
        let late = members.filter { !$0.isHealthy }
        for member in late {
            let state =
                switch member.view?.health {
                case .unhealthy(let reason), .down(let reason), .unknown(let reason): reason
                default: "is not running"
                }
            let why = LogTail.lastError(member.log, from: member.logOffset).map { "; last error: \($0)" } ?? ""
            events.log(
                member.host.name, "not healthy after \(ProgressLog.seconds(readyLimit)): \(state)\(why); log: \(member.log)"
            )
        }
        if isNew { return stop(code: 1, "stopping: the bootstrap is incomplete; the next `covey up` will resume it") }
        let healthy = members.count - late.count
        events.log("not ready: \(healthy) of \(members.count) members are healthy, \(quorum) are needed; continuing")
        if healthy >= quorum { ready(members.first(where: \.isLeader)?.host.name ?? "unknown") }
    }

    // MARK: Stopping

    private func stop(code: Int32, _ why: String) {
        guard stage != .stopping else { return }
        stage = .stopping
        exitCode = code
        events.log(why)
        for member in members where member.phase == .waiting { member.phase = .stopped }
        stopNext()
    }

    /// Followers stop first: as long as the leader runs, requests under way are completed.
    private func stopNext() {
        let left = members.filter { $0.process != nil }
        guard let next = left.first(where: { !$0.isLeader }) ?? left.first, let process = next.process else {
            return loop.stop()
        }
        stopping = next
        process.send(SIGTERM)
        loop.schedule(after: Self.stopLimit) { [unowned self, unowned next] in
            guard next.process == process else { return }
            events.log(next.host.name, "did not stop within \(ProgressLog.seconds(Self.stopLimit)), killing it")
            process.send(SIGKILL)
        }
    }
}
