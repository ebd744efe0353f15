// Reports why a command is waiting: after two seconds, again when the reason changes, and otherwise every 30 seconds. It also detects
// that waiting is pointless because a server is in a crash loop.

import AgentProtocol
import Protobuf

/// Decides when to print a line. Times are monotonic nanoseconds.
package struct WaitReporter: Sendable {
    package static let initialDelay: UInt64 = 2_000_000_000
    /// The minimum time before a changed reason is printed. Without it, every change of a number in the reason would print a line.
    private static let changed: UInt64 = 10_000_000_000
    private static let unchanged: UInt64 = 30_000_000_000

    private var reportedAt: UInt64?
    private var lastReason = ""
    private let began: UInt64

    package init(since now: UInt64) { began = now }

    /// Whether it is time to check the reason again.
    package func isDue(at now: UInt64) -> Bool {
        guard let reportedAt else { return now - began >= Self.initialDelay }
        return now - reportedAt >= Self.changed
    }

    /// The line to print for this reason; nil if the same reason was printed recently.
    package mutating func line(_ reason: String, at now: UInt64) -> String? {
        guard isDue(at: now), reason != lastReason || now - (reportedAt ?? 0) >= Self.unchanged else { return nil }
        (reportedAt, lastReason) = (now, reason)
        return "waiting (\((now - began) / 1_000_000_000) s): \(reason)"
    }
}

/// A server that is starting, observed repeatedly through its supervisor.
package struct StartupMonitor: Sendable {
    /// The wait is abandoned after this many server exits.
    package static let exitsMax: UInt32 = 3
    /// The wait is also abandoned if the server is down in this many consecutive polls. One poll is not enough, because a requested start
    /// may not have begun yet.
    private static let pollsDownMax = 5

    private let exitsMax: UInt32
    private var first: UInt32?
    private var last: UInt32 = 0
    private var down = 0

    package init(endsMax: UInt32 = StartupMonitor.exitsMax) { self.exitsMax = endsMax }

    /// Why the server will not start; nil while it still may.
    package mutating func failureReason(_ unit: AgentPB.UnitState) -> String? {
        // A manual start resets the supervisor's count.
        if unit.restarts < last { first = 0 }
        last = unit.restarts
        let ends = unit.restarts - (first ?? unit.restarts)
        first = first ?? unit.restarts
        down = unit.active == "inactive" || unit.active == "failed" ? down + 1 : 0
        if ends >= exitsMax { return "its server exited \(ends) times since it was started\(unit.lastLogSuffix)" }
        guard down >= Self.pollsDownMax else { return nil }
        return "its server is " + (unit.queuedBehind.isEmpty ? "\(unit.active), \(unit.ending)\(unit.lastLogSuffix)" : unit.summary)
    }
}

extension AgentPB.UnitState {
    /// The server's last log message, formatted to be appended to a sentence.
    package var lastLogSuffix: String { lastError.isEmpty ? "" : "; last log message: \(lastError)" }

    /// How the last process ended.
    package var ending: String { exitSignal == 0 ? "exit \(exitStatus)" : "killed by signal \(exitSignal)" }

    /// `activating (auto-restart)`
    package var summary: String {
        guard queuedBehind.isEmpty else { return "queued, while systemd waits for \(queuedBehind.reported)" }
        return "\(active)\(sub.isEmpty || sub == active ? "" : " (\(sub))")"
    }
}
