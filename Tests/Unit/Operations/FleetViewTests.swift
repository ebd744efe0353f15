// The conclusions from what all agents and members report.

import Inventory
import JSON
import Planner
import Protobuf
import Testing

@testable import Operations

@Suite struct FleetViewTests {
    private let inventory: Inventory

    init() throws {
        let text = "metadata: {name: main}\nspec: {hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}}\n"
        inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
    }

    private func ledger(_ names: [String], token: String) -> Ledger {
        var ledger = Ledger.pending(inventory, token: token)
        ledger.state = .active
        ledger.members = inventory.hosts.filter { names.contains($0.name) }.map {
            Ledger.Member(name: $0.name, peerURL: $0.peerURL, wasStarted: true, id: "1")
        }
        return ledger
    }

    @Test func `a healthy cluster is not discarded on one agent's claim`() {
        func agent(_ token: String?, discardedTokens: [String] = []) -> AgentPB.ObserveResponse {
            AgentPB.ObserveResponse(
                ledger: token.map { PrettyJSON.text(ledger(["kv1", "kv2"], token: $0).json) } ?? "", discardedTokens: discardedTokens)
        }
        let down = MemberView(health: .unreachable("refused"), facts: nil)
        var view = Fleet.Observation(
            agents: ["kv1": agent("main-1"), "kv2": agent("main-0"), "kv3": agent(nil, discardedTokens: ["main-0", "main-1"])],
            members: ["kv1": MemberView(health: .healthy, facts: nil), "kv2": down])
        #expect(!view.isDiscarded(ledger(["kv1"], token: "main-1")))
        #expect(view.isDiscarded(ledger(["kv1"], token: "main-0")))
        view.members["kv1"] = down
        #expect(view.isDiscarded(ledger(["kv1"], token: "main-1")))
        #expect(!view.isDiscarded(ledger(["kv1"], token: "main-2")))
    }

    @Test func `only a signed replacement record discards a healthy cluster`() {
        let live = ledger(["kv1", "kv2", "kv3"], token: "main-1")
        var forged = ledger(["kv3"], token: "main-2")
        forged.replaced = [Ledger.PreviousIncarnation(token: live.token, notice: "x", certificate: "x")]
        var view = Fleet.Observation(
            agents: ["kv1": .init(ledger: live.json.text()), "kv3": .init(ledger: forged.json.text())],
            members: ["kv1": MemberView(health: .healthy, facts: nil)])
        #expect(!view.isDiscarded(live))
        view.signedAsReplaced = [live.token]
        #expect(view.isDiscarded(live))
    }
}
