import Inventory
import InventorySupport
import Primitives
import Protobuf
import Testing

@testable import Planner

/// Plans from an observed state to a desired one, without I/O.
@Suite struct ChangePlanTests {
    private static func inventory(_ hosts: [String: String]) throws -> Inventory {
        var text = "metadata: {name: main}\nspec:\n  hosts:\n"
        for (name, rest) in hosts.sorted(by: { $0.key < $1.key }) { text += "    \(name): {\(rest)}\n" }
        return try InventorySupport.inventory(text)
    }

    private let inventory: Inventory

    init() throws {
        inventory = try Self.inventory([
            "kv1": "address: 10.0.0.1", "kv2": "address: 10.0.0.2", "kv3": "address: 10.0.0.3",
            "kv4": "address: 10.0.0.4, role: spare",
        ])
    }

    private func ledger(_ names: [String], _ state: Ledger.State = .active, token: String = "main-1") -> Ledger {
        var ledger = Ledger.pending(inventory, token: token)
        ledger.state = state
        ledger.members = inventory.hosts.filter { names.contains($0.name) }.map {
            Ledger.Member(name: $0.name, peerURL: $0.peerURL, wasStarted: true, id: "1")
        }
        return ledger
    }

    /// A healthy cluster of these members, with all agents reachable.
    private func seen(_ members: [String], leader: String = "kv1") -> [String: ChangePlan.ObservedState] {
        let ledger = ledger(members)
        var all: [String: ChangePlan.ObservedState] = [:]
        for host in inventory.hosts {
            let isMember = members.contains(host.name)
            all[host.name] = ChangePlan.ObservedState(
                ledger: ledger, hasData: isMember, isHealthy: isMember, isLeader: host.name == leader,
                inventoryDigest: inventory.digest.hex)
        }
        return all
    }

    private func decide(
        _ voters: [String]?, _ seen: [String: ChangePlan.ObservedState], dead: Set<String> = [], anyCount: Bool = false
    ) throws -> ChangePlan {
        try ChangePlan.decide(
            .init(inventory: inventory, voters: voters, attestedDead: dead, acceptsAnyCount: anyCount), seen)
    }

    private func decide(_ seen: [String: ChangePlan.ObservedState]) throws -> ChangePlan { try decide(nil, seen) }

    private func refusal(_ body: () throws -> ChangePlan) -> String? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? ChangePlan.Refusal)?.check }
    }

    private func bare() -> [String: ChangePlan.ObservedState] {
        Dictionary(uniqueKeysWithValues: inventory.hosts.map { ($0.name, ChangePlan.ObservedState()) })
    }

    @Test func `data of a cluster that was aborted while its host was offline is ignored`() throws {
        var seen = bare()
        seen["kv3"] = .init(ledger: ledger(["kv1", "kv2", "kv3"], .pending, token: "main-0"), isVoid: true, hasData: true)
        #expect(try decide(seen).kind == .bootstrap(resuming: nil))
        seen = self.seen(["kv1", "kv2", "kv3"])
        seen["kv4"]?.ledger = ledger(["kv4"], token: "main-0")
        #expect(refusal { try decide(seen) } == "LEDGER")
        seen["kv4"]?.isDiscarded = true
        #expect(try decide(seen).kind == .nothing)
    }

    @Test func `new members rank first for leadership, and leaving members last`() throws {
        let plan = try decide(["kv3", "kv4"], seen(["kv1", "kv2", "kv3"]), anyCount: true)
        #expect(["kv4", "kv3", "kv2", "kv1"].map(plan.permanence) == [2, 1, 0, 0])
    }

    @Test func `bare hosts become a cluster in one irreversible step`() throws {
        let plan = try decide(bare())
        #expect(plan.kind == .bootstrap(resuming: nil))
        #expect(plan.steps.map(\.action) == [.makeCluster(["kv1", "kv2", "kv3"])])
        #expect(plan.steps[0].isIrreversible && plan.steps[0].toleranceAfter == 1)
    }

    @Test func `an upgrade restarts the leader last, and is refused during a membership change`() throws {
        let release = ChangePlan.Release(name: "1.1.0-new", sha256: "new", isUnsigned: false)
        func plan(_ hosts: [String: ChangePlan.ObservedState], _ voters: [String]? = nil) throws -> ChangePlan {
            try ChangePlan.decide(.init(inventory: inventory, release: release, voters: voters), hosts)
        }
        var hosts = seen(["kv1", "kv2", "kv3"])
        for name in hosts.keys {
            hosts[name]?.runs = "old"
            hosts[name]?.startsWith = "old"
        }
        let all = try plan(hosts)
        #expect(all.kind == .roll)
        #expect(all.steps.map(\.action) == ["kv2", "kv3", "kv1"].map { .roll($0, release: "1.1.0-new") })
        #expect(all.safetyCheckContext(inventory, isResuming: false)?.checks.contains(.version) == true)
        #expect(refusal { try plan(hosts, ["kv1", "kv3", "kv4"]) } == "ARTIFACT")
        // kv2 was switched but not restarted; kv3 is done.
        hosts["kv2"]?.startsWith = "new"
        hosts["kv3"]?.startsWith = "new"
        hosts["kv3"]?.runs = "new"
        let rest = try plan(hosts)
        #expect(rest.steps.map(\.action) == ["kv2", "kv1"].map { .roll($0, release: "1.1.0-new") })
        #expect(rest.safetyCheckContext(inventory, isResuming: false)?.checks.contains(.version) == false, "versions differ meanwhile")
        hosts["kv1"]?.hasAgent = false
        #expect(refusal { try plan(hosts) } == "AGENTS")
        for name in hosts.keys {
            hosts[name]?.hasAgent = true
            hosts[name]?.runs = "new"
            hosts[name]?.startsWith = "new"
        }
        #expect(try plan(hosts).kind == .nothing)
        #expect(try decide(seen(["kv1", "kv2", "kv3"])).kind == .nothing, "no release was specified")
    }

    @Test func `an old data directory stops a bootstrap, and so does an unreachable agent`() {
        var hosts = bare()
        hosts["kv1"]?.hasData = true
        #expect(refusal { try decide(hosts) } == "DATA")
        hosts = bare()
        hosts["kv2"]?.hasAgent = false
        #expect(refusal { try decide(hosts) } == "AGENTS")
    }

    @Test func `a bootstrap needs confirmation wherever a host has member data or may have`() throws {
        let ended = ledger(["kv1", "kv2", "kv3"], token: "main-0")
        let cases: [(host: String, seen: ChangePlan.ObservedState, warning: String)] = [
            ("kv1", .init(ledger: ended, isVoid: true, hasData: true), "its data quarantined"),
            ("kv1", .init(ledger: ended, isVoid: true, hasData: true, isRunning: true, isHealthy: true), "its data quarantined"),
            ("kv1", .init(ledger: ended, isVoid: true), "its data was not found"),
            ("kv1", .init(isRunning: true), "runs a server"),
            ("kv4", .init(hasData: true), "has member data of an unknown cluster"),
            ("kv4", .init(hasAgent: false), "it is unknown whether it has member data"),
        ]
        var desired = ChangePlan.DesiredState(inventory: inventory)
        let harmless = try decide(bare())
        #expect(harmless.missingConfirmation(desired) == nil)
        for (host, seen, warning) in cases {
            var hosts = bare()
            hosts[host] = seen
            let plan = try decide(hosts)
            #expect(plan.text(inventory).contains(warning) && plan.text(inventory).contains("--confirm-plan \(plan.hash)"))
            for other in [nil, "", harmless.hash] {
                desired.confirmedPlan = other
                #expect(plan.missingConfirmation(desired)?.check == "DATA", "\(warning)")
            }
            desired.confirmedPlan = plan.hash
            #expect(plan.missingConfirmation(desired) == nil)
        }
        var hosts = bare()
        hosts["kv1"] = .init(ledger: ledger(["kv1", "kv2", "kv3"], .pending), hasData: true, isRunning: true)
        #expect(try decide(hosts).dataWarnings.isEmpty, "the data of the bootstrap that is continued")
        hosts["kv2"] = .init(ledger: ended, isVoid: true, hasData: true)
        #expect(try decide(hosts).dataWarnings.count == 1, "a pending ledger on one host confirms nothing")
    }

    @Test func `a change needs confirmation where one host's record would evict another host`() throws {
        let desired = ChangePlan.DesiredState(inventory: inventory)
        var hosts = seen(["kv3"], leader: "kv3")
        hosts["kv1"] = .init(ledger: ledger(["kv1", "kv2", "kv3"], token: "main-0"), isVoid: true, hasData: true)
        var plan = try decide(hosts)
        #expect(plan.kind == .change && plan.missingConfirmation(desired)?.what.contains("kv1 has member data") == true)
        hosts["kv1"]?.isSignedAsReplaced = true
        #expect(try decide(hosts).missingConfirmation(desired) == nil)

        // The same cluster, and a newer ledger without the other members.
        hosts = seen(["kv1", "kv2", "kv3"])
        var alone = ledger(["kv3"])
        alone.generation += 1
        hosts["kv3"]?.ledger = alone
        plan = try decide(hosts)
        #expect(plan.dataWarnings.map { $0.prefix(3) } == ["kv1", "kv2"] && plan.missingConfirmation(desired)?.check == "DATA")
        hosts["kv4"]?.ledger = alone
        #expect(try decide(hosts).missingConfirmation(desired) == nil)
    }

    @Test func `an interrupted bootstrap resumes with its own token`() throws {
        var hosts = bare()
        hosts["kv1"]?.ledger = ledger(["kv1", "kv2", "kv3"], .pending, token: "main-7")
        #expect(try decide(hosts).kind == .bootstrap(resuming: "main-7"))
        hosts["kv2"]?.ledger = ledger(["kv1", "kv2", "kv3"], .pending, token: "main-8")
        #expect(refusal { try decide(hosts) } == "LEDGER")
    }

    @Test func `one active ledger is enough to know that the cluster was made`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv2"]?.ledger = ledger(["kv1", "kv2", "kv3"], .pending)
        #expect(try decide(hosts).kind == .refresh)
    }

    @Test func `a cluster that matches its inventory needs no steps`() throws {
        let plan = try decide(seen(["kv1", "kv2", "kv3"]))
        #expect(plan.kind == .nothing && plan.steps.isEmpty)
    }

    @Test func `unreachable, unhealthy and at-risk members are reported`() throws {
        let changes: [(what: String, change: (inout ChangePlan.ObservedState) -> Void)] = [
            ("agent is unreachable", { $0.hasAgent = false }), ("member is not serving", { $0.isHealthy = false }),
            ("0 MiB are free", { $0.findings = ["0 MiB are free"] }),
        ]
        for (what, change) in changes {
            var hosts = seen(["kv1", "kv2", "kv3"])
            change(&hosts["kv2"]!)
            let plan = try decide(hosts)
            #expect(plan.kind == .nothing && !plan.isUpToDate)
            let text = plan.text(inventory)
            #expect(text.contains("! kv2: \(what)") && !text.contains("Nothing to do"), "\(text)")
        }
        // The plan still runs, and its failure tolerance accounts for the unhealthy member.
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv2"]?.hasAgent = false
        hosts["kv2"]?.isHealthy = false
        hosts["kv1"]?.inventoryDigest = "of yesterday"
        let plan = try decide(hosts)
        #expect(plan.kind == .refresh && plan.steps.map(\.toleranceAfter) == [0])
    }

    @Test func `an outdated inventory does not revert newer changes`() throws {
        func changed(_ generation: Int, quota: String = "2GiB") throws -> Inventory {
            try InventorySupport.inventory(
                "metadata: {name: main\(generation > 0 ? ", generation: \(generation)" : "")}\nspec:\n  storage: {quota: \(quota)}\n"
                    + "  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3, kv4: {address: 10.0.0.4, role: spare}}\n")
        }
        var seen = seen(["kv1", "kv2", "kv3"])
        func hold(_ inventory: Inventory, _ hosts: [String]) {
            for name in seen.keys {
                seen[name]?.ledger?.digest = inventory.digest
                guard hosts.contains(name) else { continue }
                seen[name]?.inventoryDigest = inventory.digest.hex
                seen[name]?.inventoryGeneration = inventory.generation
            }
        }
        func check(_ inventory: Inventory) -> String? { refusal { try ChangePlan.decide(.init(inventory: inventory), seen) } }
        let current = try changed(4)
        // One host was offline when the inventory took effect.
        hold(current, ["kv1", "kv2", "kv4"])
        for (generation, quota, expected) in [
            (3, "1GiB", "GENERATION"), (0, "1GiB", "GENERATION"), (3, "2GiB", nil), (4, "1GiB", "GENERATION"), (4, "2GiB", nil),
            (5, "1GiB", nil),
        ] as [(Int, String, String?)] {
            #expect(check(try changed(generation, quota: quota)) == expected, "generation \(generation), \(quota)")
        }
        hold(try changed(0), ["kv1", "kv2", "kv3", "kv4"])
        for name in seen.keys { seen[name]?.inventoryGeneration = 0 }
        #expect(check(try changed(0, quota: "1GiB")) == nil, "undetectable without generations")
    }

    @Test func `a host that was enrolled under another name is refused before the cluster is locked`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        for name in hosts.keys { hosts[name]?.enrolledAs = name }
        #expect(try decide(hosts).isUpToDate)
        hosts["kv2"]?.enrolledAs = "old2"
        #expect(refusal { try decide(hosts) } == "HOSTS")
    }

    @Test func `unreachable agents do not lead to a bootstrap of a running cluster`() {
        var hosts = seen(["kv1", "kv2", "kv3"])
        for name in hosts.keys { hosts[name] = ChangePlan.ObservedState(hasAgent: false, isRunning: true) }
        do {
            _ = try decide(hosts)
            Issue.record("it has a plan")
        } catch { #expect("\(error)".contains("the cluster already exists"), "\(error)") }
    }

    @Test func `a host that was replaced while offline gets the ledger, and an unused spare does not`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv4"]?.ledger?.generation -= 1
        let plan = try decide(hosts)
        #expect(plan.kind == .refresh && plan.steps.map(\.action) == [.render])
        hosts["kv4"]?.hasAgent = false
        #expect(try decide(hosts).kind == .nothing, "its agent is unreachable")
        hosts["kv4"] = ChangePlan.ObservedState()
        #expect(try decide(hosts).kind == .nothing)
        hosts["kv4"]?.ledger = ledger(["kv1"], token: "main-2")
        #expect(refusal { try decide(hosts) } == "LEDGER", "of another cluster")
    }

    @Test func `another name for the same address is no change of members`() throws {
        let renamed = try Self.inventory([
            "a": "address: 10.0.0.3", "b": "address: 10.0.0.1", "c": "address: 10.0.0.2",
        ])
        let hosts = seen(["kv1", "kv2", "kv3"])
        // Observations are keyed by the hosts' current names.
        let plan = try ChangePlan.decide(.init(inventory: renamed), ["a": hosts["kv3"]!, "b": hosts["kv1"]!, "c": hosts["kv2"]!])
        #expect(plan.kind == .refresh && plan.unhealthyMembers.isEmpty)
    }

    @Test func `a living member is replaced by adding first`() throws {
        let plan = try decide(["kv1", "kv3", "kv4"], seen(["kv1", "kv2", "kv3"]))
        #expect(plan.steps.map(\.action) == [.prepare("kv4"), .add("kv4"), .remove("kv2", isDead: false)])
        #expect(plan.steps.map(\.votersAfter) == [3, 4, 3])
        #expect(plan.steps.map(\.toleranceAfter) == [1, 1, 1])
    }

    @Test func `a reinstalled host is refused until its member is explicitly rebuilt`() throws {
        var seen = seen(["kv1", "kv2", "kv3"])
        seen["kv2"]?.hasData = false
        #expect(refusal { try decide(seen) } == "DATA", "it serves, but only until it is started again")
        seen["kv2"]?.isHealthy = false
        seen["kv2"]?.ledger = nil
        #expect(refusal { try decide(seen) } == "DATA")
        var desired = ChangePlan.DesiredState(inventory: inventory)
        desired.rebuilds = ["kv2": "1"]
        let plan = try ChangePlan.decide(desired, seen)
        #expect(plan.steps.map(\.action) == [.prepare("kv2"), .remove("kv2", isDead: true), .add("kv2")])
        #expect(plan.steps.map(\.toleranceAfter) == [0, 0, 1])
        // Resumed after the new member was added, which has another id.
        desired.rebuilds = ["kv2": "0"]
        #expect(throws: ChangePlan.Refusal.self) { try ChangePlan.decide(desired, seen) }
        #expect(ChangePlan.DesiredState.rebuilds(recorded: desired.rebuildArguments) == desired.rebuilds)
    }

    @Test func `a living member is rebuilt in its place only while the others have a quorum`() throws {
        var desired = ChangePlan.DesiredState(inventory: inventory)
        desired.rebuilds = ["kv1": "1"]
        let plan = try ChangePlan.decide(desired, seen(["kv1", "kv2", "kv3"]))
        #expect(plan.steps.map(\.action) == [.prepare("kv1"), .remove("kv1", isDead: false), .add("kv1")])
        #expect(plan.steps.map(\.votersAfter) == [3, 2, 3])
        desired.voters = ["kv1"]
        desired.acceptsAnyCount = true
        #expect(throws: ChangePlan.Refusal.self) { try ChangePlan.decide(desired, seen(["kv1"])) }
    }

    @Test func `a dead member is removed first, after the spare is prepared, and only when it is fenced or attested`()
        throws
    {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv2"]?.isHealthy = false
        hosts["kv2"]?.hasAgent = false
        #expect(refusal { try decide(["kv1", "kv3", "kv4"], hosts) } == "FENCE")
        let plan = try decide(["kv1", "kv3", "kv4"], hosts, dead: ["kv2"])
        #expect(plan.steps.map(\.action) == [.prepare("kv4"), .remove("kv2", isDead: true), .add("kv4")])
        #expect(plan.steps.map(\.toleranceAfter) == [0, 0, 1])
        #expect(plan.steps[1].isIrreversible)
    }

    @Test func `nothing is changed while another member is unhealthy or quorum is gone`() {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv3"]?.isHealthy = false
        #expect(refusal { try decide(["kv1", "kv3", "kv4"], hosts) } == "QUORUM")
        hosts["kv2"]?.isHealthy = false
        #expect(refusal { try decide(["kv1", "kv4"], hosts, dead: ["kv2", "kv3"], anyCount: true) } == "QUORUM")
    }

    @Test func `a member that lags stops a change, at the bound and not before`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv3"]?.lag = MemberView.lagMax
        #expect(try decide(["kv1", "kv3", "kv4"], hosts).kind == .change)
        hosts["kv3"]?.lag = MemberView.lagMax + 1
        #expect(refusal { try decide(["kv1", "kv3", "kv4"], hosts) } == "CAUGHTUP")
    }

    @Test func `a learner left by an interrupted addition is added again`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        var ledger = ledger(["kv1", "kv2", "kv3", "kv4"])
        ledger.generation += 1
        ledger.members[3].wasStarted = false
        hosts["kv4"]?.ledger = ledger
        let plan = try decide(["kv1", "kv3", "kv4"], hosts)
        #expect(plan.steps.map(\.action) == [.prepare("kv4"), .add("kv4"), .remove("kv2", isDead: false)])
        #expect(plan.steps.map(\.votersAfter) == [3, 4, 3])
    }

    @Test func `a cluster keeps its engine`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv2"]?.engine = "covey"
        #expect(try decide(hosts).kind == .nothing)
        hosts["kv2"]?.engine = "etcd"
        #expect(refusal { try decide(hosts) } == "ENGINE")
    }

    @Test func `an overridden safety check does not block the plan`() throws {
        var hosts = seen(["kv1", "kv2", "kv3"])
        hosts["kv3"]?.lag = MemberView.lagMax + 1
        var desired = ChangePlan.DesiredState(inventory: inventory, voters: ["kv1", "kv3", "kv4"])
        desired.overrides = try SafetyCheckOverrides(["CAUGHTUP"], reason: "test")
        #expect(try ChangePlan.decide(desired, hosts).kind == .change)
    }

    @Test func `an even number of voters must be accepted explicitly`() throws {
        #expect(refusal { try decide(["kv1", "kv2"], seen(["kv1", "kv2", "kv3"])) } == "COUNT")
        #expect(try decide(["kv1", "kv2"], seen(["kv1", "kv2", "kv3"]), anyCount: true).kind == .change)
    }

    @Test func `the leader leaves last`() throws {
        let plan = try decide(["kv3"], seen(["kv1", "kv2", "kv3"], leader: "kv1"))
        #expect(plan.steps.map(\.action) == [.remove("kv2", isDead: false), .remove("kv1", isDead: false)])
    }

    @Test func `a member does not move to another address under its name`() throws {
        let moved = try Self.inventory([
            "kv1": "address: 10.0.0.9", "kv2": "address: 10.0.0.2", "kv3": "address: 10.0.0.3",
        ])
        #expect(refusal { try ChangePlan.decide(.init(inventory: moved), seen(["kv1", "kv2", "kv3"])) } == "MEMBERS")
    }

    @Test func `different plans have different hashes`() throws {
        let one = try decide(["kv1", "kv3", "kv4"], seen(["kv1", "kv2", "kv3"]))
        let other = try decide(["kv1", "kv2", "kv4"], seen(["kv1", "kv2", "kv3"]))
        #expect(one.hash != other.hash)
        #expect(one.hash == (try decide(["kv1", "kv3", "kv4"], seen(["kv1", "kv2", "kv3"])).hash))
    }
}
