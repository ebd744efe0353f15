// The last observation of this host and of its member. It serves the routine rounds of the other agents, so that a host is inspected once
// per round, however many agents there are (ADR 49).

import AgentProtocol
import Linux

final class RecentObservations: Sendable {
    /// In nanoseconds. It is longer than the pause between two rounds of this host's own `ClusterMonitor`.
    private static let ageMax: UInt64 = 6_000_000_000

    private let host = Mutex<(at: UInt64, response: AgentPB.ObserveResponse)?>(nil)
    private let member = Mutex<(at: UInt64, report: AgentPB.MemberReport)?>(nil)

    func record(_ response: AgentPB.ObserveResponse, at now: UInt64) { host.withLock { $0 = (now, response) } }
    func record(_ report: AgentPB.MemberReport, at now: UInt64) { member.withLock { $0 = (now, report) } }

    func host(at now: UInt64) -> AgentPB.ObserveResponse? {
        host.withLock { $0.flatMap { now <= $0.at + Self.ageMax ? $0.response : nil } }
    }
    func member(at now: UInt64) -> AgentPB.MemberReport? { member.withLock { $0.flatMap { now <= $0.at + Self.ageMax ? $0.report : nil } } }
}
