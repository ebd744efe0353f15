// What `covey up` plans to do, given the inventory, the ledger and the data on disk.

import ClusterIO
import Inventory
import InventorySupport
import JSON
import Primitives
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct LocalPlanTests {
    private typealias Found = LocalClusterPlan.MemberData

    private func ledger(_ state: Ledger.State, started: [String] = ["m1", "m2", "m3"]) throws -> Ledger {
        var ledger = Ledger.pending(try inventory(threeMembers), token: "t-1")
        ledger.state = state
        for i in ledger.members.indices { ledger.members[i].wasStarted = started.contains(ledger.members[i].name) }
        return ledger
    }

    private func found(_ names: String..., token: String = "t-1") -> [String: LocalClusterPlan.MemberData] {
        var all = ["m1", "m2", "m3"].reduce(into: [:]) { $0[$1] = LocalClusterPlan.MemberData(hasData: false, token: nil) }
        for name in names { all[name] = LocalClusterPlan.MemberData(hasData: true, token: token) }
        return all
    }

    private func refusal(_ ledger: Ledger?, _ found: [String: LocalClusterPlan.MemberData], of yaml: String = threeMembers) throws
        -> String?
    {
        let inventory = try inventory(yaml)
        do throws(LocalClusterPlan.Refusal) {
            let plan = try LocalClusterPlan.decide(inventory, ledger, found)
            Issue.record("decided: \(plan)")
            return nil
        } catch { return error.what }
    }

    @Test func `an empty directory leads to a bootstrap`() throws {
        let plan = try LocalClusterPlan.decide(inventory(threeMembers), nil, found())
        #expect(plan == LocalClusterPlan(kind: .bootstrap, members: ["m1", "m2", "m3"]))
    }

    @Test func `data without a ledger is refused`() throws {
        #expect(try refusal(nil, found("m2"))?.contains("data for m2, but no ledger") == true)
    }

    @Test func `an active cluster starts with its data`() throws {
        let plan = try LocalClusterPlan.decide(inventory(threeMembers), ledger(.active), found("m1", "m2", "m3"))
        #expect(plan == LocalClusterPlan(kind: .start, members: ["m1", "m2", "m3"]))
    }

    @Test func `a member that lost its data is not started empty`() throws {
        let plan = try LocalClusterPlan.decide(inventory(threeMembers), ledger(.active), found("m1", "m3"))
        #expect(plan.members == ["m1", "m3"] && plan.leftOut.map(\.name) == ["m2"])
    }

    @Test func `data of another incarnation is not started`() throws {
        var state = found("m1", "m2")
        state["m3"] = LocalClusterPlan.MemberData(hasData: true, token: "t-0")
        let plan = try LocalClusterPlan.decide(inventory(threeMembers), ledger(.active), state)
        #expect(plan.members == ["m1", "m2"] && plan.leftOut.first?.reason.contains("another cluster") == true)
    }

    @Test func `without a majority nothing starts`() throws {
        #expect(try refusal(ledger(.active), found("m1"))?.hasPrefix("only 1 of 3 members can start") == true)
    }

    @Test func `an interrupted bootstrap resumes if no data was lost`() throws {
        #expect(try LocalClusterPlan.decide(inventory(threeMembers), ledger(.pending), found("m1", "m2", "m3")).kind == .resume)
        #expect(try LocalClusterPlan.decide(inventory(threeMembers), ledger(.pending, started: []), found()).kind == .resume)
    }

    @Test func `an interrupted bootstrap that lost data starts over`() throws {
        let plan = try LocalClusterPlan.decide(inventory(threeMembers), ledger(.pending), found("m1", "m3"))
        #expect(plan == LocalClusterPlan(kind: .restart(quarantine: ["m1", "m3"]), members: ["m1", "m2", "m3"]))
    }

    @Test(arguments: [
        (
            threeMembers + "    m4: {address: 127.0.0.1, client: 4001, peer: 4002, metrics: 4003}\n  policy: {evenVoters: true}\n",
            "m4 is new"
        ),
        (String(threeMembers.split(separator: "\n").dropLast().joined(separator: "\n")) + "\n  policy: {evenVoters: true}\n", "m3 is gone"),
        (threeMembers.replacing("peer: 3002", with: "peer: 3009"), "m3 moved from https://127.0.0.1:3002 to https://127.0.0.1:3009"),
        (threeMembers.replacing("name: t", with: "name: u"), "ledger.json belongs to cluster t, but the inventory describes u"),
    ])
    func `a change of membership is refused`(_ yaml: String, _ reason: String) throws {
        let what = try refusal(ledger(.active), found("m1", "m2", "m3"), of: yaml)
        #expect(what?.contains(reason) == true, "\(what ?? "nothing")")
    }

    @Test func `changing a client port is not a membership change`() throws {
        let plan = try LocalClusterPlan.decide(
            inventory(threeMembers.replacing("client: 3001", with: "client: 3009")), ledger(.active), found("m1", "m2", "m3"))
        #expect(plan.members.count == 3)
    }

    @Test func `an older inventory is refused`() throws {
        var newer = try ledger(.active)
        newer.generation = 5
        let what = try refusal(
            newer, found("m1", "m2", "m3"), of: threeMembers.replacing("{name: t}", with: "{name: t, generation: 4}"))
        #expect(what == "the inventory is generation 4, but 5 is in effect")
    }
}

@Suite struct LedgerTests {
    @Test func `a ledger round-trips through JSON`() throws {
        var ledger = Ledger.pending(try inventory(threeMembers), token: "t-1")
        ledger.clusterID = "0a"
        ledger.members[1].wasStarted = true
        ledger.members[2].id = "ff"
        ledger.bootstrapped = 17
        #expect(Ledger(ledger.json) == ledger)
    }

    @Test(arguments: ["{}", "[]", "{\"format\":2}", "{\"format\":1,\"cluster\":\"t\"}"]) func `an invalid ledger is rejected`(
        _ text: String
    ) throws {
        #expect(Ledger(try JSONValue(parsing: text)) == nil)
    }

    @Test func `generations count the inventories that were in effect`() throws {
        var ledger = Ledger.pending(try inventory(threeMembers), token: "t-1")
        #expect(ledger.generation == 1)
        ledger.adopt(try inventory(threeMembers))
        #expect(ledger.generation == 1)
        ledger.adopt(try inventory(threeMembers + "  log: {level: debug}\n"))
        #expect(ledger.generation == 2)
        ledger.adopt(try inventory((threeMembers + "  log: {level: warn}\n").replacing("{name: t}", with: "{name: t, generation: 9}")))
        #expect(ledger.generation == 9)
    }
}

@Suite struct RestartPolicyTests {
    @Test func `restart delays grow to a limit and reset after a long run`() {
        var policy = RestartPolicy()
        let delays = (0..<9).map { _ in policy.delay(afterRun: 0) / 500_000_000 }
        #expect(delays == [1, 2, 4, 8, 16, 32, 60, 60, 60])
        #expect(policy.delay(afterRun: RestartPolicy.stableRunNanoseconds) == RestartPolicy.firstDelay)
        #expect(policy.delay(afterRun: 0) == 2 * RestartPolicy.firstDelay)
    }
}
