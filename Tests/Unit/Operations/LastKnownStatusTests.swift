// What `covey status --watch` shows for members that no longer respond.

import InventorySupport
import JSON
import Planner
import Testing

@testable import CoveyCLI

@Suite struct LastKnownStatusTests {
    private static func view(_ health: MemberView.Health, leads: Bool = false) throws -> MemberView {
        let text = """
            {"header":{"cluster_id":"10","member_id":"\(leads ? 1 : 2)","revision":"77","raft_term":"3"},"version":"3.5.21","dbSize":"66000",
            "leader":"1","raftIndex":"1000","raftTerm":"3","raftAppliedIndex":"1000","dbSizeInUse":"33000"}
            """
        return MemberView(health: health, facts: health == .healthy ? MemberView.Facts(try JSONValue(parsing: text)) : nil)
    }

    @Test func `unreachable members show their last known state and its age, and are not healthy`() throws {
        var memory = LastKnownStatus()
        let leading = try Self.view(.healthy, leads: true)
        var first = ["kv1": leading, "kv2": try Self.view(.healthy), "kv3": try Self.view(.healthy)]
        #expect(memory.fillInUnreachable(&first, 1_000_000_000).isEmpty)
        var second = ["kv1": leading, "kv2": try Self.view(.healthy), "kv3": try Self.view(.unreachable("Connection refused"))]
        let ages = memory.fillInUnreachable(&second, 91_000_000_000)
        #expect(ages == ["kv3": 90] && second["kv3"]?.facts?.version == "3.5.21" && second["kv3"]?.isHealthy == false)
        var evidence = ClusterReport.Observations()
        evidence.ages = ages
        evidence.units = ["kv3": "failed (exit 1)"]
        let report = ClusterReport(try inventory(threeHosts), evidence, second)
        #expect(report.text.contains("90 s") && report.text.contains("AGE"))
    }
}
