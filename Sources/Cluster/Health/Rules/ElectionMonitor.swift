// Tracks a cluster's last unplanned leader election. Each agent polls the Raft term, and a command queries all agents. The QUORUM check
// refuses membership changes until a quiet period has passed.
//
// Elections while an operation holds the cluster lock do not count, because operations move the leader and bootstrap clusters.

import AgentProtocol
import Protobuf

package struct ElectionMonitor: Sendable {
    private var term: UInt64 = 0
    /// The time of the last successful poll: in monotonic nanoseconds, and in Unix seconds for comparison with operation records.
    private var polledAt: UInt64 = 0
    private var polledAtWall: Int64 = 0
    private var electedAt: UInt64?

    package init() {}

    /// `term`: the highest term that any member reported; 0 if none responded. `operation`: the last operation, open or finished.
    package mutating func record(term now: UInt64, operation: AgentPB.Operation?, at: UInt64, wall: Int64) {
        guard now > 0 else { return }
        if term > 0 && now > term && !Self.wasLockHeld(operation, since: polledAtWall) { electedAt = at }
        term = max(term, now)
        polledAt = at
        polledAtWall = wall
    }

    /// Whether the operation held the cluster lock at any time after `since`.
    private static func wasLockHeld(_ operation: AgentPB.Operation?, since: Int64) -> Bool {
        guard let operation else { return false }
        return operation.state == "open" || operation.changed >= since
    }

    /// The report for a caller; nil before the first poll.
    package func report(at now: UInt64) -> AgentPB.ElectionHistory? {
        guard term > 0 else { return nil }
        return AgentPB.ElectionHistory(
            term: term, secondsSinceProbe: Self.seconds(now &- polledAt),
            hadElection: electedAt != nil, secondsSinceElection: electedAt.map { Self.seconds(now &- $0) } ?? 0)
    }

    private static func seconds(_ nanoseconds: UInt64) -> Int64 { Int64(clamping: nanoseconds / 1_000_000_000) }

    /// Seconds since the last unplanned election that any agent saw; nil if none saw one. `term`: the members' current term. If it is
    /// higher than the agents know, there was an election after their last poll.
    package static func secondsSince(term: UInt64, _ agents: [AgentPB.ObserveResponse], operation: AgentPB.Operation?, now: Int64) -> Int64?
    {
        // Clamp negative ages, which would lie in the future.
        let reports = agents.compactMap(\.elections).map { one in
            AgentPB.ElectionHistory(
                term: one.term, secondsSinceProbe: max(0, one.secondsSinceProbe), hadElection: one.hadElection,
                secondsSinceElection: max(0, one.secondsSinceElection))
        }
        let known = reports.filter(\.hadElection).map(\.secondsSinceElection).min()
        guard let newest = reports.max(by: { ($0.term, -$0.secondsSinceProbe) < ($1.term, -$1.secondsSinceProbe) }), term > newest.term
        else { return known }
        // Both times are rounded down to whole seconds, so the poll may have been a second earlier.
        let wasHeld = wasLockHeld(operation, since: now - newest.secondsSinceProbe - 1)
        return wasHeld ? known : 0
    }
}
