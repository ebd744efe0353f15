// What `covey doctor` concludes from the connections that the hosts tried.

import AgentProtocol
import Operations
import Rules
import Testing

@testable import CoveyCLI

@Suite struct NetworkChecksTests {
    /// `failed` has the source, the target and optionally the role of the probes that fail.
    private func findings(responding: [String], failed: [String]) -> [AgentPB.Check] {
        let hosts = ["a", "b", "c"]
        var (view, probes) = (ClusterView(), [ConnectivityProber.Result]())
        for from in responding {
            view.agents[from] = AgentPB.ObserveResponse()
            for to in hosts where to != from {
                for role in responding.contains(to) ? ["port"] : ["port", "agent"] {
                    let failure = failed.contains { "\(from)>\(to) \(role)".hasPrefix($0) } ? "no response" : ""
                    probes.append(.init(from: from, target: .init(host: to, port: 2380, role: role), handshake: .init(failure: failure)))
                }
            }
        }
        return NetworkChecks(hosts: hosts, view: view, probes: probes).checks.map(\.check).filter { $0.verdict != .pass }
    }

    @Test func `a broken link is named with its direction`() {
        #expect(findings(responding: ["a", "b", "c"], failed: []).isEmpty)
        let found = findings(responding: ["a", "b", "c"], failed: ["c>a"]).map(\.evidence)
        #expect(found == ["the link between a and c is broken: c cannot reach a on port 2380 (no response)"])
    }

    @Test func `a host is down only if no other host reaches it`() {
        #expect(findings(responding: ["a", "b"], failed: ["a>c", "b>c"]).map(\.name) == ["network.down"])
        #expect(findings(responding: ["a", "b"], failed: ["a>c"]).map(\.name) == ["network.here"])
        #expect(findings(responding: ["a", "b"], failed: ["a>c agent", "b>c agent"]).map(\.name) == ["network.agent"])
        #expect(Set(findings(responding: [], failed: []).map(\.name)) == ["network.unknown"])
    }
}
