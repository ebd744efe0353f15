// Which members are still there, which has the most data, and what would be lost by continuing with it.

import JSON
import Primitives
import RecoveryModel
import Testing

private let cluster = ClusterID(0xc1)
private let names = ["h1", "h2", "h3", "h4", "h5"]

/// `h1` is member 1. `of`: how many voters there are.
private func offlineState(
    _ number: Int, _ term: Term, _ index: LogIndex, of count: Int = 3, applied: LogIndex? = nil, vote: Int = 0, inTerm: Term? = nil,
    acknowledged: [OfflineMemberState.AckWatermark] = [], isFenced: Bool = false, cluster: ClusterID = cluster
) -> OfflineMemberState {
    let applied = applied ?? index
    return OfflineMemberState(
        engine: "covey", member: MemberID(UInt64(number)), cluster: cluster, term: inTerm ?? term, vote: MemberID(UInt64(vote)),
        commit: applied, end: .init(term: term, index: index), applied: applied, revision: Int64(applied),
        members: (1...count).map {
            .init(id: MemberID(UInt64($0)), name: names[$0 - 1], peerURLs: ["https://10.0.0.\($0):2380"])
        },
        acknowledged: acknowledged, isFenced: isFenced, changed: 1_797_616_000, bytes: 4096)
}

private func watermark(_ number: Int, _ term: Term, _ index: LogIndex, vote: Int = 0) -> OfflineMemberState.AckWatermark {
    .init(member: MemberID(UInt64(number)), term: term, vote: MemberID(UInt64(vote)), end: .init(term: term, index: index))
}

private func running(_ name: String, _ offlineState: OfflineMemberState) -> VoterRecoveryState {
    VoterRecoveryState(name: name, isRunning: true, offlineState: offlineState)
}
private func off(_ name: String, _ offlineState: OfflineMemberState) -> VoterRecoveryState {
    VoterRecoveryState(name: name, offlineState: offlineState)
}
private func away(_ name: String) -> VoterRecoveryState { VoterRecoveryState(name: name, hasAgent: false) }
private func bare(_ name: String) -> VoterRecoveryState { VoterRecoveryState(name: name, problem: "its data is gone") }

@Suite struct `Recovery: assessment` {
    @Test func `a damaged store is not preferred, even with the longest log`() throws {
        var damaged = offlineState(1, 3, 10, of: 5)
        damaged.isDamaged = true
        let reported = try #require(OfflineMemberState(damaged.json))
        let assessment = RecoveryAssessment([
            off("h1", reported), off("h2", offlineState(2, 3, 9, of: 5)), away("h3"), away("h4"), away("h5"),
        ])
        #expect(assessment.ranked.map(\.name) == ["h2", "h1"])
    }

    @Test func `the quorum is that of the member list in the data`() {
        let ids = Dictionary(uniqueKeysWithValues: (1...3).map { (names[$0 - 1], MemberID(UInt64($0))) })
        func verdict(listing count: Int) -> RecoveryAssessment.Verdict {
            let reports = (1...2).map { running(names[$0 - 1], offlineState($0, 3, 9, of: count)) } + [away("h3")]
            return RecoveryAssessment(reports).usingRaftConfiguration(ids: ids).verdict
        }
        #expect(verdict(listing: 3) == .hasQuorum(start: []))
        #expect(verdict(listing: 4) == .lacks(1, of: ["h3", "member 4"]))
    }

    struct Case: CustomTestStringConvertible, Sendable {
        var testDescription: String
        var reports: [VoterRecoveryState]
        var verdict: RecoveryAssessment.Verdict
    }

    @Test(arguments: [
        Case(
            testDescription: "two stopped members are started, and nothing is lost",
            reports: [running("h1", offlineState(1, 3, 9)), off("h2", offlineState(2, 3, 9)), off("h3", offlineState(3, 3, 9))],
            verdict: .hasQuorum(start: ["h2", "h3"])),
        Case(
            testDescription: "one disk is gone: the others are a majority",
            reports: [running("h1", offlineState(1, 3, 9)), off("h2", offlineState(2, 3, 9)), bare("h3")],
            verdict: .hasQuorum(start: ["h2"])),
        Case(
            testDescription: "two hosts are unreachable: one of them is enough",
            reports: [running("h1", offlineState(1, 3, 9)), away("h2"), away("h3")], verdict: .lacks(1, of: ["h2", "h3"])),
        Case(
            testDescription: "two disks are gone: no member can restore quorum",
            reports: [running("h1", offlineState(1, 3, 9)), bare("h2"), bare("h3")], verdict: .lacks(1, of: [])),
        Case(
            testDescription: "a fenced member has no vote",
            reports: [running("h1", offlineState(1, 3, 9)), running("h2", offlineState(2, 3, 5, isFenced: true)), away("h3")],
            verdict: .lacks(1, of: ["h3"])),
        Case(
            testDescription: "another cluster's data does not count",
            reports: [
                running("h1", offlineState(1, 3, 9)), off("h2", offlineState(2, 8, 99, cluster: ClusterID(0xbad))), bare("h3"),
            ],
            verdict: .lacks(1, of: [])),
        Case(
            testDescription: "a running member without an agent counts as present",
            reports: [running("h1", offlineState(1, 3, 9)), VoterRecoveryState(name: "h2", hasAgent: false, isRunning: true), away("h3")],
            verdict: .hasQuorum(start: [])),
        Case(testDescription: "everything is gone", reports: [bare("h1"), bare("h2"), bare("h3")], verdict: .noData),
        Case(
            testDescription: "no host responds: perhaps only this machine is cut off",
            reports: [away("h1"), away("h2"), away("h3")], verdict: .lacks(2, of: ["h1", "h2", "h3"])),
    ])
    func `the assessment names what can restore quorum`(one: Case) {
        #expect(RecoveryAssessment(one.reports, cluster: cluster).verdict == one.verdict)
    }

    @Test func `data that is unknown may come back`() {
        var unmounted = VoterRecoveryState(name: "h2", problem: "/srv is not mounted")
        unmounted.isDataUnknown = true
        #expect(RecoveryAssessment([running("h1", offlineState(1, 3, 9)), unmounted, bare("h3")]).verdict == .lacks(1, of: ["h2"]))
        #expect(RecoveryAssessment([bare("h1"), unmounted, bare("h3")]).verdict != .noData)
    }

    @Test func `a later term counts more than a longer log, and ties prefer unfenced members that have applied more`() {
        let assessment = RecoveryAssessment([
            off("h1", offlineState(1, 3, 900, of: 5)), off("h2", offlineState(2, 4, 12, of: 5)),
            off("h3", offlineState(3, 4, 12, of: 5, applied: 11)), off("h4", offlineState(4, 4, 12, of: 5, isFenced: true)), away("h5"),
        ])
        #expect(assessment.ranked.map(\.name) == ["h2", "h3", "h4", "h1"])
    }
}

@Suite struct `Recovery: data loss` {
    @Test func `entries on a majority are certainly lost, and those on a minority possibly`() {
        let best = offlineState(
            1, 7, 1041, applied: 1040, vote: 2, acknowledged: [watermark(2, 7, 1043, vote: 2), watermark(3, 7, 1042, vote: 2)])
        let loss = DataLossEstimate(of: best, among: [best])
        #expect(loss.certain == .init(term: 7, index: 1042))
        #expect(loss.possible == .init(term: 7, index: 1043))
        #expect(!loss.wasLeader && loss.uncommitted == 1)
        let messages = loss.messages("h1", lost: ["h2", "h3"], changed: "14:03")
        #expect(messages[0].hasPrefix("CERTAIN DATA LOSS: 1 change that a majority had acknowledged, up to entry 1042 of term 7"))
        #expect(messages[1].hasPrefix("Possible data loss: 1 change that only a minority"))
        #expect(messages.last?.hasPrefix("1 entry at the end of its log") == true)
    }

    @Test func `a leader has everything that was acknowledged`() {
        let followers = [watermark(2, 7, 1040, vote: 1), watermark(3, 7, 1039, vote: 1)]
        let best = offlineState(1, 7, 1041, applied: 1041, vote: 1, acknowledged: followers)
        let loss = DataLossEstimate(of: best, among: [best])
        #expect(loss.certain == nil && loss.possible == nil && loss.wasLeader && loss.uncommitted == 0)
        #expect(loss.messages("h1", lost: ["h2", "h3"], changed: "14:03")[1].contains("h1 was the leader"))
        // The others may have elected a new leader without it.
        #expect(loss.messages("h1", lost: ["h2", "h3"], changed: "14:03")[0].hasPrefix("Data loss: unknown since 14:03"))
        // A member's own vote does not prove that it was leader, and a later term means that it was replaced.
        let alone = offlineState(1, 7, 1041, vote: 1)
        #expect(!DataLossEstimate(of: alone, among: [alone]).wasLeader)
        let deposed = offlineState(1, 7, 1041, vote: 1, acknowledged: followers + [watermark(2, 8, 1042, vote: 2)])
        #expect(!DataLossEstimate(of: deposed, among: [deposed]).wasLeader)
    }

    @Test func `a leader is recognized by its own record when its followers joined after the election`() {
        var best = offlineState(1, 7, 1041, applied: 1041, vote: 1, acknowledged: [watermark(2, 7, 1041), watermark(3, 7, 1040)])
        #expect(!DataLossEstimate(of: best, among: [best]).wasLeader)
        best.lastLeaderTerm = 7
        #expect(DataLossEstimate(of: best, among: [best]).wasLeader)
        best.lastLeaderTerm = 6
        #expect(!DataLossEstimate(of: best, among: [best]).wasLeader)
    }

    @Test func `entries of another term cannot be counted`() {
        let best = offlineState(1, 7, 1041, acknowledged: [watermark(2, 9, 1020), watermark(3, 9, 1020)])
        let loss = DataLossEstimate(of: best, among: [best])
        #expect(loss.certain == .init(term: 9, index: 1020))
        #expect(loss.messages("h1", lost: [], changed: "14:03")[0].hasPrefix("CERTAIN DATA LOSS: changes that a majority"))
    }

    @Test func `a survivor with a shorter log implies no loss`() {
        let (first, second) = (offlineState(1, 7, 50, of: 5), offlineState(2, 7, 48, of: 5, acknowledged: [watermark(1, 7, 50)]))
        let loss = DataLossEstimate(of: first, among: [first, second])
        #expect(loss.certain == nil && loss.possible == nil)
    }
}

@Suite struct `Recovery: plans` {
    private let plan = RecoveryPlan(
        cluster: "main", token: "main-1", made: 1_797_616_060, survivors: [.init(name: "h1", end: .init(term: 3, index: 9))],
        lost: ["h2", "h3"], bump: 1_000_000_000, losses: ["Expected data loss: none."])

    @Test func `a plan is valid only while the hosts' data is unchanged`() {
        func objection(_ reports: VoterRecoveryState...) -> String? { plan.objection(RecoveryAssessment(reports, cluster: cluster)) }
        #expect(objection(running("h1", offlineState(1, 3, 9)), away("h2"), bare("h3")) == nil)
        #expect(objection(off("h1", offlineState(1, 3, 9)), away("h2"), away("h3")) == nil)
        let back = objection(running("h1", offlineState(1, 3, 9)), off("h2", offlineState(2, 3, 12)), away("h3"))
        #expect(back == "h2 came back and may have the writes that the plan would discard")
        #expect(
            objection(running("h1", offlineState(1, 3, 11)), away("h2"), away("h3"))?.contains("ends at entry 11 of term 3 now") == true)
        #expect(objection(away("h1"), away("h2"), away("h3"))?.contains("h1 cannot be read") == true)
    }

    @Test func `an excluded member cannot invalidate a plan by writing`() {
        var plan = plan
        plan.excluded = ["h3"]
        func objection(_ index: LogIndex) -> String? {
            var survivor = running("h1", offlineState(1, 3, index))
            survivor.isCutOff = true
            return plan.objection(RecoveryAssessment([survivor, away("h2"), away("h3")], cluster: cluster))
        }
        #expect(objection(11) == nil && objection(8) != nil)
    }

    @Test func `plans and member states round-trip`() throws {
        #expect(RecoveryPlan(try JSONValue(parsing: plan.json.text())) == plan)
        #expect(RecoveryPlan(try JSONValue(parsing: plan.json.text().replacing("RecoveryPlan", with: "Other"))) == nil)
        var whole = offlineState(1, 7, 1041, vote: 1, acknowledged: [watermark(2, 7, 1040, vote: 1)], isFenced: true)
        #expect(OfflineMemberState(try JSONValue(parsing: whole.json.text())) == whole)
        whole.revision = nil
        #expect(OfflineMemberState(try JSONValue(parsing: whole.json.text())) == whole)
        #expect(OfflineMemberState(.object([])) == nil)
    }

    @Test func `no believed report bumps the data beyond what can be recovered again`() throws {
        let reports = (1...62).flatMap { [Int64(1) << $0 - 1, Int64(1) << $0] }.filter(RevisionBump.isPlausible)
        let bump = try #require(RevisionBump.bump(restored: 12, seen: reports.max() ?? 0))
        #expect(bump > 1 << 48 && 12 + bump < RevisionBump.revisionMax / 2)
    }

    @Test(arguments: [(977, 977, 1_000_000_000), (977, 1_200, 1_000_000_223), (5, 1, 1_000_000_000)] as [(Int64, Int64, Int64)])
    func `the revision is bumped far beyond any that was seen`(restored: Int64, seen: Int64, bump: Int64) {
        #expect(RevisionBump.bump(restored: restored, seen: seen) == bump)
    }

    @Test func `a bump that would overflow is refused`() {
        #expect(RevisionBump.bump(restored: .max - 1_000_000_000, seen: 1) == nil)
        #expect(RevisionBump.bump(restored: 1, seen: .max) == nil)
    }
}
