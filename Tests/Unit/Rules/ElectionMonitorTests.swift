// Which elections delay a change, and for how long, as agents see them.

import AgentProtocol
import Protobuf
import TestSupport
import Testing

@testable import Rules

@Suite struct ElectionMonitorTests {
    private static let second: UInt64 = 1_000_000_000

    /// Polls every 15 seconds with the given terms and operations, and returns the report ten seconds after the last poll.
    private func report(_ polls: [(term: UInt64, operation: AgentPB.Operation?)]) -> AgentPB.ElectionHistory? {
        var watch = ElectionMonitor()
        for (number, poll) in polls.enumerated() {
            watch.record(
                term: poll.term, operation: poll.operation, at: UInt64(100 + 15 * number) * Self.second, wall: Int64(1_000 + 15 * number))
        }
        return watch.report(at: UInt64(100 + 15 * (polls.count - 1) + 10) * Self.second)
    }

    @Test func `a higher term is an election, except at the first poll`() throws {
        #expect(report([(0, nil)]) == nil, "no member responded")
        #expect(report([(7, nil), (7, nil)]) == AgentPB.ElectionHistory(term: 7, secondsSinceProbe: 10, hadElection: false))
        #expect(
            report([(7, nil), (8, nil), (8, nil)])
                == AgentPB.ElectionHistory(term: 8, secondsSinceProbe: 10, hadElection: true, secondsSinceElection: 25))
    }

    @Test func `an election during an outage is detected afterwards`() throws {
        #expect(
            report([(7, nil), (0, nil), (9, nil)])
                == AgentPB.ElectionHistory(term: 9, secondsSinceProbe: 10, hadElection: true, secondsSinceElection: 10))
        #expect(report([(7, nil), (0, nil)]) == AgentPB.ElectionHistory(term: 7, secondsSinceProbe: 25, hadElection: false))
    }

    @Test func `elections during an operation do not count`() throws {
        let open = AgentPB.Operation(id: "a", state: "open", changed: 900)
        // It ended between the polls at 1000 and 1015.
        let ended = AgentPB.Operation(id: "a", state: "done", changed: 1_004)
        let longAgo = AgentPB.Operation(id: "a", state: "done", changed: 999)
        #expect(report([(7, nil), (8, open)])?.hadElection == false)
        #expect(report([(7, open), (8, ended)])?.hadElection == false)
        #expect(report([(7, longAgo), (8, longAgo)])?.hadElection == true)
    }

    private func agent(_ term: UInt64, probed: Int64, elected: Int64? = nil) -> AgentPB.ObserveResponse {
        AgentPB.ObserveResponse(
            elections: .init(term: term, secondsSinceProbe: probed, hadElection: elected != nil, secondsSinceElection: elected ?? 0))
    }

    private func since(term: UInt64, _ agents: [AgentPB.ObserveResponse], ended: Int64 = 0, state: String = "done") -> Int64? {
        ElectionMonitor.secondsSince(term: term, agents, operation: AgentPB.Operation(id: "a", state: state, changed: ended), now: 5_000)
    }

    @Test func `the latest election that any agent saw counts`() {
        #expect(since(term: 8, [agent(8, probed: 3, elected: 40), agent(8, probed: 12, elected: 33), agent(8, probed: 1)]) == 33)
        #expect(since(term: 8, [agent(8, probed: 1), AgentPB.ObserveResponse()]) == nil)
        #expect(since(term: 8, []) == nil, "no agent has polled")
    }

    @Test func `a term that no agent has seen is a new election, unless an operation held the lock`() {
        #expect(since(term: 9, [agent(8, probed: 9), agent(7, probed: 2)]) == 0)
        #expect(since(term: 9, [agent(8, probed: 9)], ended: 4_990) == nil)
        #expect(since(term: 9, [agent(8, probed: 9)], ended: 4_989) == 0)
        #expect(since(term: 9, [agent(8, probed: 9, elected: 50)], state: "open") == 50)
    }
}
