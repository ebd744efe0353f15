import Advice
import AgentProtocol
import Inventory
import Testing

@testable import Rules

/// Plans from an observed state to a desired one, without I/O.
@Suite struct ChangePlanTests {
    typealias Change = (inout ClusterView) throws -> Void

    private func plan(
        _ voters: [Int], from view: ClusterView, generation: Int = 2, _ adjust: (inout DesiredState) -> Void = { _ in }
    ) throws -> ChangePlan {
        var desired = DesiredState(inventory: try Fixture.document(voters, generation: generation).inventory)
        adjust(&desired)
        return try ChangePlanner.plan(desired, view)
    }

    /// The check that refuses; nil if there is a plan.
    private func refusal(_ body: () throws -> some Any) throws -> String? {
        do { _ = try body() } catch let refusal as Refusal { return refusal.check }
        return nil
    }

    @Test func `a change that weakens the backups is a loss`() throws {
        let key = "encryptTo: [age16zzz3tepl3r0md2qtndwujvhwwu5r5qe5jtdjkuuypp97l3z09esxhejwy]"
        func document(_ settings: String?) throws -> InventoryDocument {
            try Fixture.document(generation: 0, spec: settings.map { "backup: {targets: {near: /backups}, \($0)}" } ?? "")
        }
        let current = try document(key)
        let view = try Fixture.view(of: Fixture.record { $0.inventory = current })
        let cases: [String?: [String]] = [
            nil: ["STOPS the backups"], "schedule: daily": ["STOPS ENCRYPTING the backups"],
            "\(key), changes: 0s": ["ENDS point-in-time recovery"], "\(key), retention: {daily: 30}": [],
            "\(key), retention: {daily: 30, monthly: 1}": ["DELETES the backups that the shorter retention does not keep"],
        ]
        for (settings, expected) in cases {
            var desired = DesiredState(inventory: try document(settings).inventory)
            desired.mayRevoke = true
            #expect(try ChangePlanner.plan(desired, view).impact.losses.map(\.text) == expected)
        }
    }

    @Test(arguments: [("128MiB", true), ("512MiB", false)])
    func `a quota below the store's size is a loss`(quota: String, isLoss: Bool) throws {
        var view = try Fixture.view(of: Fixture.record())
        view.members["kv1"]?.facts?.storeBytes = 200 << 20
        let desired = DesiredState(inventory: try Fixture.document(generation: 0, spec: "storage: {quota: \(quota)}").inventory)
        #expect(try ChangePlanner.plan(desired, view).impact.losses.contains(.fullStore) == isLoss)
    }

    @Test func `a plan says that a sole voter is not restarted`() throws {
        var view = try Fixture.view([1])
        view.agents["kv1"]?.needsRestart = true
        let plan = try plan([1], from: view)
        #expect(!plan.steps.contains { $0.action == .restart } && plan.notes.contains { $0.contains("covey restart") })
    }

    @Test func `a membership change lists its steps, fault tolerance and losses`() throws {
        let (dead, live) = (ChangePlan.Action.remove("kv2", id: 102, isDead: true), ChangePlan.Action.remove("kv2", id: 102, isDead: false))
        let (removal, quarantine) = (Loss.removeMember(name: "kv2", id: 102), Loss.quarantine(host: "kv2"))
        func expect(_ voters: [Int], _ actions: [ChangePlan.Action], _ tolerance: [Int], _ losses: [Loss], _ change: Change) throws {
            var view = try Fixture.view()
            try change(&view)
            let plan = try plan(voters, from: view)
            #expect(plan.kind == .change && plan.steps.map(\.action) == actions + [.publish])
            #expect(plan.steps.dropLast().map(\.tolerance) == tolerance && plan.impact.losses == losses, "\(actions)")
        }
        // A live member is replaced by adding first, and a dead one by removing first.
        try expect([1, 3, 4], [.prepare("kv4"), .add("kv4"), live], [1, 1, 1], [removal, quarantine]) { _ in }
        try expect([1, 3, 4], [.prepare("kv4"), dead, .add("kv4")], [0, 0, 0], [removal]) { $0.disconnect("kv2") }
        try expect([1, 2, 3], [.prepare("kv2"), dead, .add("kv2")], [0, 0, 0], [removal]) { $0.erase("kv2") }
        // What interrupted operations leave behind.
        try expect([1, 3, 4], [.prepare("kv4"), .add("kv4"), live], [1, 1, 1], [removal, quarantine]) { view in
            view = try Fixture.view(of: Fixture.record { $0.membership?.members.append(Fixture.member(4, wasStarted: false)) })
        }
        try expect([1, 2, 3], [.prepare("kv2"), live, .add("kv2")], [1, 0, 0], [removal, quarantine]) { view in
            try view.edit { $0.membership?.update("kv2") { $0.isLeaving = true } }
        }
        try expect([1, 2, 3], [.clear("kv4")], [1], [.quarantine(host: "kv4")]) { try $0.leaveFormerMember(on: "kv4") }
        let fork = AgentPB.Timeline(token: "t9", clusterId: 9)
        try expect([1, 2, 3], [.endTimeline(fork)], [1], [.endTimeline(token: "t9")]) { $0.forks = [fork] }
    }

    @Test func `a member that the quorum needs moves after the dead one is replaced`() throws {
        var view = try Fixture.view()
        view.disconnect("kv2")
        view.agents["kv3"]?.needsRestart = true
        view.agents["kv3"]?.needsMove = true
        let replacement: [ChangePlan.Action] = [.prepare("kv4"), .remove("kv2", id: 102, isDead: true), .add("kv4")]
        #expect(try plan([1, 3, 4], from: view).steps.map(\.action) == replacement + [.move("kv3"), .publish])
        #expect(try refusal { try plan([1, 2, 3], from: view) } == "MARGIN")
    }

    @Test func `restarting a member that only seems to be down is an outage if the quorum needs it`() throws {
        var view = try Fixture.view()
        view.disconnect("kv2")
        view.members["kv3"] = MemberView(health: .down("Connection refused"))
        view.agents["kv3"]?.needsRestart = true
        view.agents["kv3"]?.needsMove = true
        #expect(try plan([1, 2, 3], from: view).impact.losses == [.outage])
    }

    @Test(arguments: ["dataDir", "walDir"]) func `the directories of existing members cannot change`(setting: String) throws {
        let changed = try Fixture.document(generation: 2, spec: "storage: {\(setting): /srv/other}").inventory
        #expect(try refusal { try ChangePlanner.plan(DesiredState(inventory: changed), Fixture.view()) } == "DATA")
    }

    @Test func `no member joins under an adopted unit`() throws {
        let text = try Fixture.document(generation: 2, spec: "server: {engine: etcd}").text
        let adopted = try InventoryDocument(parsing: text.replacing("10.0.0.2,", with: "10.0.0.2, unit: etcd.service,"))
        var view = try Fixture.view(of: Fixture.record { ($0.inventory, $0.target) = (adopted, adopted) })
        view.erase("kv2")
        let refusal = #expect(throws: Refusal.self) { try ChangePlanner.plan(DesiredState(inventory: adopted.inventory), view) }
        #expect(refusal?.check == "UNIT" && refusal?.remedies == [.rebuild(host: "kv2")])

        let released = try adopted.withoutAdoptedUnits(on: ["kv2"]).withGeneration(3)
        #expect(try ChangePlanner.plan(DesiredState(inventory: released.inventory), view).joining == ["kv2"])
    }

    @Test func `Covey issues no certificates for an adopted unit`() throws {
        func document(_ engine: String, mode: String) throws -> InventoryDocument {
            let spec = "server: {engine: \(engine)}\n  tls: {clientCA: {mode: \(mode)}, peerCA: {mode: external, directory: /etc/given}}"
            return try InventoryDocument(
                parsing: Fixture.document(spec: spec).text.replacing("10.0.0.2,", with: "10.0.0.2, unit: a.service,"))
        }
        let adopted = try document("etcd", mode: "external, directory: /etc/given")
        let issuing = try document("etcd", mode: "managed")
        let view = try Fixture.view(of: Fixture.record { $0.inventory = adopted })
        let forward = #expect(throws: Refusal.self) { try ChangePlanner.plan(DesiredState(inventory: issuing.inventory), view) }
        #expect(forward?.remedies == [.migrate(engine: "covey")])

        func check(_ current: InventoryDocument, _ target: InventoryDocument, revoked: [AgentPB.IssuedCertificate] = []) throws -> String? {
            let record = try Fixture.record {
                $0.inventory = current
                $0.revoked = revoked
            }
            return try refusal { try AdoptedCertificates.checkChange(of: record, to: target.inventory, now: Fixture.now) }
        }
        let migrated = try document("covey", mode: "external, directory: /etc/given")
        #expect(try check(document("covey", mode: "managed"), issuing) == "CERT")
        #expect(try check(migrated, adopted, revoked: [.init(ca: "client", serial: "1", notAfter: Fixture.now + 1)]) == "CERT")
        #expect(try check(migrated, adopted) == nil && check(issuing, issuing) == nil && check(adopted, migrated) == nil)
    }

    @Test func `the name of an evicted host is refused`() throws {
        let record = try Fixture.record { $0.evicted = ["kv4"] }
        #expect(try refusal { try ChangePlanner.checkInventoryIsCurrent(Fixture.document().inventory, record) } == "HOSTS")
    }

    @Test func `an unsafe change is refused`() throws {
        let table: [(check: String, voters: [Int], change: Change)] = [
            ("QUORUM", [1, 3, 4], { $0.stop("kv3") }),
            ("QUORUM", [1], { for host in ["kv2", "kv3"] { $0.disconnect(host) } }),
            ("COUNT", [1, 2], { _ in }),
            ("AGENTS", [1, 3, 4], { $0.disconnect("kv4") }),
            ("AGENTS", [1, 2, 3], { for number in 1...4 { $0.disconnect("kv\(number)") } }),
            ("DATA", [1, 3, 4], { $0.agents["kv4"]?.data = .init(state: .unknown) }),
            ("HOSTS", [1, 3, 4], { $0.agents["kv4"]?.address = "10.0.0.9" }),
            ("ENGINE", [1, 2, 3], { $0.agents["kv2"]?.engine = "etcd" }),
            ("RECORD", [1, 2, 3], { ($0.record, $0.invalidRecords) = (nil, ["kv1": "not signed"]) }),
        ]
        for (index, row) in table.enumerated() {
            var view = try Fixture.view()
            try row.change(&view)
            #expect(try refusal { try plan(row.voters, from: view) } == row.check, "row \(index)")
        }
        #expect(try plan([1, 2], from: Fixture.view()) { $0.acceptsEvenCount = true }.kind == .change)
        #expect(try refusal { try plan([1], from: Fixture.view([1])) { $0.rebuilds = [101] } } == "MARGIN")
    }

    @Test func `one host's word removes no other member`() throws {
        var view = try Fixture.view()
        view.members["kv3"]?.members?.removeFirst()
        #expect(try plan([1, 2, 3], from: view, generation: 1).isUpToDate)
    }

    @Test func `the leader leaves last, and different plans have different hashes`() throws {
        let (one, other) = (try plan([3], from: Fixture.view()), try plan([2], from: Fixture.view()))
        #expect(one.leaving == ["kv2", "kv1"] && one.steps.map(\.votersAfter) == [2, 1, 1] && one.hash != other.hash)
    }

    @Test func `a bootstrap needs empty hosts, or lists what it loses`() throws {
        var view = try Fixture.view(of: nil)
        let fresh = try plan([1, 2, 3], from: view)
        #expect(fresh.steps.map(\.action) == [.bootstrap(["kv1", "kv2", "kv3"])] && fresh.impact == Impact(tolerance: 1))
        view.agents["kv1"]?.data = Fixture.data(101)
        #expect(try refusal { try plan([1, 2, 3], from: view) } == "DATA")
        view.record = try Fixture.record { $0.end(.init(token: "t1", clusterId: 7)) }.verified
        view.records = [:]
        #expect(try plan([1, 2, 3], from: view).impact.losses == [.quarantine(host: "kv1"), .emptyCluster, .revocations])
        view.records["kv1"] = view.record
        #expect(try plan([1, 2, 3], from: view).impact.losses == [.quarantine(host: "kv1"), .emptyCluster])
        view.record = try Fixture.record { $0.membership?.state = .pending }.verified
        #expect(try plan([1, 2, 3], from: view).impact.losses == [], "an interrupted bootstrap keeps its data")
        view.disconnect("kv2")
        #expect(try refusal { try plan([1, 2, 3], from: view) } == "AGENTS")
    }

    @Test func `a member moves once its host is enrolled at the new address`() throws {
        let moved = try InventoryDocument(parsing: Fixture.document(generation: 2).text.replacing("10.0.0.1", with: "10.0.0.9"))
        var view = try Fixture.view()
        #expect(try refusal { try ChangePlanner.plan(.init(inventory: moved.inventory), view) } == "HOSTS")
        view.agents["kv1"]?.address = "10.0.0.9"
        let plan = try ChangePlanner.plan(.init(inventory: moved.inventory), view)
        #expect(plan.steps.map(\.action) == [.move("kv1"), .publish] && plan.impact == Impact(tolerance: 0))
    }

    @Test func `a member that serves under an adopted unit is not moved`() throws {
        let text = try Fixture.document(spec: "server: {engine: etcd, binary: /usr/bin/etcd}").text
            .replacing("10.0.0.1,", with: "10.0.0.1, unit: etcd.service,")
        let document = try InventoryDocument(parsing: text)
        let view = try Fixture.view(of: Fixture.record { $0.inventory = document })
        let moved = try InventoryDocument(
            parsing: text.replacing("unit:", with: "peer: 2390, unit:").replacing("generation: 1", with: "generation: 2"))
        #expect(try refusal { try ChangePlanner.plan(.init(inventory: moved.inventory), view) } == "UNIT")
    }

    @Test func `stopped members are started before the membership changes`() throws {
        var view = try Fixture.view()
        view.stop("kv3")
        view.agents["kv3"]?.differences = [.init(kind: .unit, what: "its server is masked")]
        let plan = try plan([1, 3, 4], from: view)
        #expect(plan.kind == .repair && plan.steps.map(\.action) == [.repair("kv3", .init(unit: true))])
    }

    @Test func `an upgrade restarts the leader last, and is combined with a membership change only if a member is lost`() throws {
        var view = try Fixture.view()
        func upgrade(_ voters: [Int] = [1, 2, 3]) throws -> ChangePlan {
            try plan(voters, from: view) { $0.release = .init(name: "new", sha256: "ab", isUnsigned: false) }
        }
        func checksVersions() throws -> Bool? {
            try upgrade().safetyCheckContext(Fixture.document().inventory, isResuming: false)?.checks.contains(.version)
        }
        #expect(try upgrade().rolling == ["kv2", "kv3", "kv1"] && checksVersions() == true)
        #expect(try refusal { try upgrade([1, 3, 4]) } == "ARTIFACT")
        let complete = view
        view.disconnect("kv1")
        #expect(try refusal { try upgrade([2, 3, 4]) } == "ARTIFACT", "no member runs the release yet")
        view = complete
        // kv2 was switched but not restarted; kv3 is done.
        for host in ["kv2", "kv3"] {
            view.agents[host]?.releases = [.init(name: "new", sha256: "ab")]
            view.agents[host]?.activeRelease = "new"
        }
        view.agents["kv3"]?.runningRelease = "new"
        #expect(try upgrade().rolling == ["kv2", "kv1"] && checksVersions() == false)
        view.disconnect("kv1")
        #expect(try refusal { try upgrade() } == "AGENTS")
        let replacement = try upgrade([2, 3, 4])
        #expect(replacement.leaving == ["kv1"] && replacement.rolling == ["kv2"])
        #expect(try replacement.safetyCheckContext(Fixture.document().inventory, isResuming: false)?.allowsMixedServers == true)
    }

    @Test func `a member of the other engine is left as it is by a replacement, unless it has to be started`() throws {
        var view = try Fixture.view()
        view.agents["kv3"]?.engine = "etcd"
        view.agents["kv3"]?.needsRestart = true
        let steps = try plan([1, 3, 4], from: view).steps.map(\.action)
        #expect(steps == [.prepare("kv4"), .add("kv4"), .remove("kv2", id: 102, isDead: false), .publish])
        view.stop("kv3")
        #expect(try refusal { try plan([1, 3, 4], from: view) } == "ENGINE")
    }

    @Test func `one host's claim of another engine is its own fault, and not a reason to migrate`() throws {
        var view = try Fixture.view()
        view.agents["kv3"]?.engine = "etcd"
        let inventory = try Fixture.document().inventory
        let remedies = ClusterReport(inventory, view, file: "cluster.yaml", now: 0).remedies
        #expect(remedies.contains(.rebuild(host: "kv3")) && !remedies.contains(.migrate(engine: "etcd")))
        let refusal = #expect(throws: Refusal.self) { try view.checkEngine(of: inventory, on: ["kv3"]) }
        #expect(refusal?.remedies == [.rebuild(host: "kv3"), .evict(host: "kv3")])
        #expect(try plan([1, 3, 4], from: view).safetyCheckContext(inventory, isResuming: false)?.allowsMixedServers == false)
    }

    @Test func `a cluster with an unhealthy member is not up to date`() throws {
        let table: [(what: String, change: Change)] = [
            ("agent is unreachable", { $0.disconnect("kv2") }), ("member is not serving", { $0.stop("kv2") }),
            ("0 MiB are free", { $0.agents["kv2"]?.problems = [.init(name: "disk.full", evidence: "0 MiB are free")] }),
        ]
        for (what, change) in table {
            var view = try Fixture.view()
            try change(&view)
            let plan = try plan([1, 2, 3], from: view, generation: 1)
            let text = plan.text(try Fixture.document().inventory)
            #expect(plan.kind == .nothing && text.contains("! kv2: \(what)") && !text.contains("Nothing to do"), "\(text)")
        }
    }

    @Test(arguments: [
        (3, true, false, true), (3, false, false, false), (4, true, false, true), (4, true, true, false), (5, true, false, false),
    ])
    func `an outdated inventory does not revert newer changes`(generation: Int, differs: Bool, isAutomatic: Bool, isRefused: Bool) throws {
        var record = try Fixture.record { $0.isGenerationAutomatic = isAutomatic }
        record.inventory = try Fixture.document(generation: 4)
        let file = try Fixture.document(generation: generation, spec: differs ? "storage: {quota: 1GiB}" : "").inventory
        #expect(
            try refusal { try ChangePlanner.checkInventoryIsCurrent(file, record) } == (isRefused ? "GENERATION" : nil))
    }
}
