import AgentProtocol
import Inventory
import Testing

@testable import Rules

@Suite struct MaintenanceTests {
    private let replacement = Replacement(old: "kv3", new: "kv4")
    private let record: ClusterRecord

    init() throws {
        let document = try Fixture.document(spec: "policy: {autoReplace: on, replaceAfter: 60s}")
        record = try Fixture.record { ($0.inventory, $0.target) = (document, document) }
    }

    private func opening(_ action: MaintenanceAction, after parent: ClusterRecord) throws -> ClusterRecord {
        var next = try parent.verified.proposal
        next.operation = .init(id: action.kind + "-1", kind: action.kind, arguments: action.arguments, owner: "agent:kv1", state: "open")
        return next
    }

    /// Whether kv1 agrees to replace kv3, which is down, after observing that every 10 s.
    private func agrees(after seconds: Int, _ change: (inout ClusterView, _ time: Int) throws -> Void = { _, _ in }) throws -> Bool {
        var (detector, last) = (FailureDetector(host: "kv1"), record)
        for time in stride(from: 0, through: seconds, by: 10) {
            var view = try Fixture.view(of: record)
            view.stop("kv3")
            try change(&view, time)
            detector.record(view, at: .seconds(time), wall: Fixture.now)
            last = try #require(view.record?.content)
        }
        return detector.objection(toReplacing: "kv3", last, at: .seconds(seconds)) == nil
    }

    @Test func `a host votes only after an unbroken grace period`() throws {
        #expect(try agrees(after: 60))
        #expect(try !agrees(after: 50))
        #expect(try !agrees(after: 80) { if $1 == 30 { $0 = try Fixture.view(of: record) } })
        #expect(try !agrees(after: 80) { if $1 == 30 { $0.members["kv1"]?.health = .unhealthy("no leader") } })
        #expect(try !agrees(after: 80) { view, _ in view.members["kv3"]?.health = .unknown("only its agent is down") })
    }

    @Test func `a pause, a drain, an operation and the rate limit prevent a vote`() throws {
        let changes: [(inout ClusterRecord) -> Void] = [
            { $0.pauseReason = "work" }, { $0.drained = ["kv3"] }, { $0.open() }, { $0.lastReplacement = Fixture.now - 3_000 },
        ]
        for change in changes { #expect(try !agrees(after: 80) { view, _ in try view.edit(change) }) }
        #expect(try agrees(after: 600) { view, _ in try view.edit(changes[3]) })
    }

    @Test(arguments: [("kv4", true), ("kv3", false)])
    func `the rate limit exempts only a voter that blocks another host's join`(joining: String, isExempt: Bool) throws {
        let agrees = try agrees(after: 80) { view, _ in try view.edit { ($0.lastReplacement, $0.joining) = (Fixture.now, [joining]) } }
        #expect(agrees == isExempt)
    }

    @Test func `a replacement may change only what it has declared`() throws {
        let action = MaintenanceAction.replace(replacement)
        let open = try opening(action, after: record)
        let decided = try replacement.applied(to: open, at: Fixture.now)
        #expect(try [action.check(open, after: record), action.check(decided, after: open)] == ["kv3", "kv3"])
        let other = try Fixture.document(spec: "log: {level: debug}")
        let forgeries: [(inout ClusterRecord) -> Void] = [
            { $0.membership?.update("kv2") { $0.isLeaving = true } }, { $0.membership?.members.remove(at: 1) },
            { $0.removedMembers = [102] },
            { $0.joining.append("kv2") }, { $0.target = other }, { $0.membership?.members.append(Fixture.member(5)) },
        ]
        for forge in forgeries {
            var forged = decided
            forge(&forged)
            for parent in [open, decided] { #expect(throws: RecordError.self) { try action.check(forged, after: parent) } }
        }
    }

    @Test func `replacements need an operator's policy, and a host reboots only itself`() throws {
        let plain = try Fixture.record()
        #expect(throws: RecordError.self) { try UnattendedPolicy.check(opening(.replace(replacement), after: plain), follows: plain) }
        let action = MaintenanceAction.reboot(host: "kv2")
        #expect(throws: RecordError.self) { try action.check(opening(action, after: plain), after: plain) }
    }

    @Test func `new voters sign only after a handover by a majority`() throws {
        let verifier = RecordVerifier(uid: Fixture.uid, scheme: FakeSignatures.operator, known: nil)
        func child(_ content: ClusterRecord, of parent: VerifiedRecord, by hosts: String...) -> AgentPB.SignedRecord {
            parent.child(content.payload, endorsedBy: hosts.map { FakeSignatures.agent($0).sign(ClusterRecord.message(content.payload)) })
        }
        var next = try opening(.replace(nil), after: record)
        (next.membership!.members[2], next.removedMembers) = (Fixture.member(4), [103])
        let handover = try verifier.verify(child(next, of: record.verified, by: "kv1", "kv2"))
        next.sequence += 1
        #expect(try verifier.verify(child(next, of: handover, by: "kv1", "kv2")).signed.handovers.isEmpty)
        var signed = child(next, of: handover, by: "kv1", "kv4")
        #expect(try verifier.verify(signed).signed.handovers.count == 1)
        signed.handovers[0].signatures.removeLast()
        #expect(throws: RecordError.self) { try verifier.verify(signed) }
    }

    @Test func `no host joins without a restriction that most members have`() throws {
        var view = try Fixture.view(of: record)
        view.agents["kv1"]?.accessOverrides = ["peer-cert-allowed-cn"]
        #expect(view.canJoin("kv4"))
        view.agents["kv2"]?.accessOverrides = ["peer-cert-allowed-cn"]
        #expect(!view.canJoin("kv4"))
        #expect(throws: Refusal.self) { try AccessOverrides.check(joining: ["kv4"], view) }
        view.agents["kv4"]?.accessOverrides = ["peer-cert-allowed-cn"]
        #expect(view.canJoin("kv4"))
    }

    @Test func `the spare in the emptiest zone is chosen`() throws {
        var text = record.inventory.text + "    kv5: {address: 10.0.0.5, role: spare}\n"
        for (number, zone) in zip(1..., "abcac") { text = text.replacing("10.0.0.\(number),", with: "10.0.0.\(number), zone: \(zone),") }
        let document = try InventoryDocument(parsing: text)
        var view = try Fixture.view(of: Fixture.record { ($0.inventory, $0.target) = (document, document) })
        view.stop("kv3")
        var detector = FailureDetector(host: "kv1")
        for time in [0, 30, 60] { detector.record(view, at: .seconds(time), wall: Fixture.now) }
        let decisions = MaintenanceRules(host: "kv1", view)?.decisions(detector, attempts: 0, at: .seconds(60), wall: Fixture.now)
        #expect(decisions == [.start(.replace(Replacement(old: "kv3", new: "kv5")))])
    }

    @Test(arguments: [(["kv4"], true), (["kv3", "kv4"], true), (["kv2", "kv3", "kv4"], false)])
    func `only a leader that reaches most voters judges the spares`(unreachable: [String], isReported: Bool) throws {
        var view = try Fixture.view(of: record)
        for host in unreachable { view.disconnect(host) }
        let rules = try #require(MaintenanceRules(host: "kv1", view))
        #expect(rules.decisions(.init(host: "kv1"), attempts: 0, at: .zero, wall: Fixture.now).count == (isReported ? 1 : 0))
    }

    /// The fixture's time is a Friday, 08:00.
    @Test(arguments: [
        ("Fri 08:00-09:00 UTC", true), ("07:00-08:00", false), ("Thu 22:00-08:01", true), ("Fri 22:00-09:00", false),
        ("Mon..Fri 00:00-24:00", true), ("Sat,Sun..Thu 00:00-24:00", false),
    ])
    func `defragmentation starts only in a window`(window: String, isOpen: Bool) throws {
        let document = try Fixture.document(spec: "maintenance: {windows: [\"\(window)\"]}")
        var view = try Fixture.view(of: Fixture.record { $0.inventory = document })
        view.members["kv1"]?.facts?.storeBytes = 1 << 30
        let decisions = MaintenanceRules(host: "kv1", view)?.decisions(.init(host: "kv1"), attempts: 0, at: .zero, wall: Fixture.now)
        #expect(decisions == (isOpen ? [.start(.space(host: "kv1"))] : []))
    }

    @Test(arguments: ["", "Sun", "02:00-02:00", "02:00-25:00", "Sun 02:00-04:00 CET", "Sunday 02:00-04:00", "Mon.. 02:00-04:00"])
    func `an invalid window is refused`(text: String) { #expect(MaintenanceWindow(text) == nil) }

    @Test func `steady growth is forecast, but a sawtooth or a jump is not`() {
        func minutesLeft(_ size: (Int64) -> Int64) -> Int64? {
            var forecast = GrowthForecast()
            for minute in Int64(0)...400 { forecast.record(size(minute), at: .seconds(60 * minute)) }
            return forecast.timeLeft(quota: 1_000).map { $0.components.seconds / 60 }
        }
        #expect(minutesLeft { $0 } == 600)
        #expect(minutesLeft { 500 + $0 % 5 * 100 } == nil)
        #expect(minutesLeft { $0 < 385 ? 100 : 700 } == nil)
    }
}
