// When agents act on the inventory file on their hosts, and what they wait for: a table of situations, without I/O.

import AgentProtocol
import Inventory
import Rules
import Testing

@Suite struct ReconcileRulesTests {
    typealias Change = (inout ClusterView) throws -> Void

    /// Every host has `file`, and the cluster has these voters.
    private func decide(_ file: InventoryDocument, on host: String = "kv1", voters: [Int] = [1, 2, 3], _ change: Change = { _ in }) throws
        -> String
    {
        var view = try Fixture.view(voters)
        for name in view.agents.keys {
            view.agents[name]?.file = .init(digest: file.inventory.digest.hex, generation: file.inventory.generation)
        }
        try change(&view)
        return switch try ReconcileRules(host: host, path: "F", file: file, view: view).decide() {
        case .settled(let text): "settled: \(text)"
        case .waiting(let text): "waiting: \(text)"
        case .needsOperator(let text): "operator: \(text)"
        case .follows(let host): "follows \(host)"
        case .coordinates: "coordinates"
        }
    }

    @Test func `the decision about the file that is in effect`() throws {
        let file = try Fixture.document()
        let unattended = AgentPB.Operation(id: "op", kind: ReconcileOperationNames.kind, owner: "agent:kv2", state: "open")
        var aborted = unattended
        (aborted.state, aborted.isAborted, aborted.plan) = ("aborted", true, ReconcileRules.fileVersion(file.inventory))
        let table: [(expected: String, change: Change)] = [
            ("settled: in effect, generation 1", { _ in }),
            ("waiting: the agent on kv4 is unreachable", { $0.disconnect("kv4") }),
            ("waiting: kv3 has no inventory file", { $0.agents["kv3"]?.file = nil }),
            ("waiting: invalid inventory on kv3: F:3:5", { $0.agents["kv3"]?.file?.problem = "F:3:5" }),
            ("waiting: inventory mismatch on kv3: digest ab", { $0.agents["kv3"]?.file?.digest = "ab" }),
            ("waiting: kv3 has inventory generation 7", { $0.agents["kv3"]?.file?.generation = 7 }),
            ("waiting: paused: new disks", { try $0.edit { $0.pauseReason = "new disks" } }),
            ("waiting: operation op of operator is still open", { try $0.edit { $0.open() } }),
            ("operator: no operator has approved", { $0.record = nil }),
            ("operator: the hosts run competing timelines", { $0.forks = [.init(token: "t9")] }),
            ("operator: cluster main existed before", { try $0.edit { $0.end(.init(token: "t1")) } }),
            ("operator: op was aborted", { try $0.edit { $0.operation = aborted } }),
            ("operator: kv2 was changed by hand: masked", { $0.agents["kv2"]?.differences = [.init(kind: .unit, what: "masked")] }),
            ("coordinates", { try $0.edit { $0.membership = nil } }),
            ("coordinates", { try $0.edit { $0.operation = unattended } }),
            ("coordinates", { $0.agents["kv3"]?.inventoryDigest = "older" }),
            ("coordinates", { $0.agents["kv2"]?.needsRestart = true }),
        ]
        for (expected, change) in table {
            let decision = try decide(file, change)
            #expect(decision.hasPrefix(expected))
        }
        #expect(try decide(file, on: "kv9").contains("does not name this host"))
        #expect(try decide(Fixture.document([1]), voters: [1]) { $0.agents["kv1"]?.needsRestart = true }.contains("covey restart"))
    }

    @Test func `only a newer file without losses changes the cluster`() throws {
        let quota = "storage: {quota: 1GiB}"
        let table = [
            (try Fixture.document(generation: 2, spec: quota), "coordinates"),
            (try Fixture.document(spec: quota), "operator: generation 1 of F is already in effect with different settings"),
            (try Fixture.document([1, 2, 4], generation: 2), "operator: the inventory removes or moves kv3"),
            (
                try Fixture.document(generation: 2, spec: "server: {artifact: {file: /covey-2, allowUnsigned: true}}"),
                "only an operator can"
            ),
        ]
        for (file, expected) in table { #expect(try decide(file).contains(expected), "\(expected)") }
        let newer = try Fixture.document(generation: 3)
        #expect(try decide(table[0].0) { try $0.edit { $0.inventory = newer } }.contains("is older than 3"))
    }

    @Test func `exactly one host coordinates the addition of members`() throws {
        let file = try Fixture.document(generation: 2)
        #expect(
            try (1...4).map { try decide(file, on: "kv\($0)", voters: [2]) } == [
                "follows kv2", "coordinates", "follows kv2", "follows kv2",
            ])
        #expect(try decide(file, voters: [1]) { $0.agents["kv3"]?.file?.isCoordinating = true } == "follows kv3")
        #expect(try decide(file, voters: [1]) { $0.agents["kv3"]?.intermediates = [] }.contains("kv3 has no intermediate client CA"))
    }

    @Test func `retries back off up to a limit`() {
        var backoff = ReconcileBackoff()
        let pauses = (0..<12).map { _ in backoff.failed(chance: 0.5) }
        #expect(pauses == pauses.sorted() && pauses.last == ReconcileBackoff.secondsMax * 1_000_000_000)
        backoff.reset()
        #expect(backoff.failed(chance: 0) == 1_500_000_000)
    }
}
