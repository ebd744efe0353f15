// What `covey status --watch` shows for members that no longer respond.

import AgentProtocol
import InventorySupport
import Rules
import Testing

@testable import CoveyCLI

@Suite struct LastKnownStatusTests {
    private static func report(kv3 third: MemberView? = nil) throws -> ClusterReport {
        var views: [String: MemberView] = [:]
        for id in UInt64(1)...3 {
            views["kv\(id)"] = MemberView(
                AgentPB.MemberReport(state: .healthy, memberId: id, clusterId: 10, leaderId: 1, version: "3.5.21"))
        }
        if let third { views["kv3"] = third }
        return ClusterReport(try inventory(threeHosts), ClusterReport.Observations(), views)
    }

    @Test func `unreachable members show their last known state and its age, and are not healthy`() throws {
        var memory = LastKnownStatus()
        var first = try Self.report()
        memory.fillInUnreachable(&first, 1_000_000_000)
        #expect(first.rows.allSatisfy { $0.age == nil })
        var second = try Self.report(kv3: MemberView(health: .down("Connection refused")))
        memory.fillInUnreachable(&second, 91_000_000_000)
        #expect(second.rows.map(\.age) == [nil, nil, 90])
        #expect(second.rows[2].view?.facts?.version == "3.5.21" && second.rows[2].view?.isHealthy == false)
        #expect(second.text.contains("90 s") && second.text.contains("AGE") && second.level == .atRisk)
    }
}
