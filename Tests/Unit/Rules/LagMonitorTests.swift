// Members that lagged recently delay a change; the most recent relevant one determines for how long.

import AgentProtocol
import Protobuf
import TestSupport
import Testing

@testable import Rules

@Suite struct LagMonitorTests {
    private static let second: UInt64 = 1_000_000_000

    @Test func `a poll records which members lagged, and when`() {
        var watch = LagMonitor()
        watch.record(["kv1": 0, "kv2": 250], at: 100 * Self.second)
        #expect(watch.report(at: 100 * Self.second).isEmpty, "no member lags")
        watch.record(["kv1": 300, "kv2": 5_000, "kv3": 0], at: 110 * Self.second)
        watch.record(["kv1": 400, "kv2": 0], at: 113 * Self.second)
        #expect(
            watch.report(at: 117 * Self.second) == [
                AgentPB.LaggingVoter(name: "kv1", lag: 400, seconds: 4), AgentPB.LaggingVoter(name: "kv2", lag: 5_000, seconds: 7),
            ], "catching up does not erase earlier lag")
        #expect(watch.report(at: 120 * Self.second).map(\.name) == ["kv1"], "ten seconds are enough")
        watch.record([:], at: 130 * Self.second)
        #expect(watch.report(at: 113 * Self.second).isEmpty, "nothing is kept for longer")
    }

    @Test func `relevant lagging members are merged across agents, the most recent first`() {
        func agent(_ name: String, _ seconds: Int64) -> AgentPB.ObserveResponse {
            var seen = AgentPB.ObserveResponse()
            seen.laggingVoters = [AgentPB.LaggingVoter(name: name, lag: 300, seconds: seconds)]
            return seen
        }
        let agents = [agent("kv1", 8), agent("kv2", 3), agent("kv4", 1), AgentPB.ObserveResponse()]
        #expect(LagMonitor.laggingVoters(of: agents, among: ["kv1", "kv2"]).map(\.name) == ["kv2", "kv1"])
        #expect(LagMonitor.laggingVoters(of: agents, among: ["kv3"]).isEmpty)
        #expect(LagMonitor.laggingVoters(of: [agent("kv1", -90)], among: ["kv1"]).first?.seconds == 0, "negative ages are clamped")
    }
}
