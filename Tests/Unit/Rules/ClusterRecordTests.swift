// The cluster record: its encoding and order, who may sign it, and what a view concludes from the hosts' copies.

import AgentProtocol
import Rules
import Testing

@Suite struct ClusterRecordTests {
    @Test func `no host can raise the revision floor to where it blocks a recovery`() throws {
        #expect(try Fixture.record { $0.raiseRevisionFloor(to: 1 << 62) }.revisionFloor == 1 << 48)
    }

    @Test func `every field survives encoding`() throws {
        var record = try Fixture.record { $0.open(.outage) }
        record.target = try Fixture.document([1, 2, 4], generation: 2)
        record.membership?.update("kv3") { $0.isLeaving = true }
        record.membership?.isClosed = true
        (record.parent, record.endedTimelines, record.removedMembers, record.evicted) = (
            [1], [.init(token: "t0", clusterId: 6)], [9], ["x"]
        )
        (record.issued, record.revoked, record.pauseReason) = ([.init(serial: "1")], [.init(serial: "2")], "why")
        (record.hasRecoveryKit, record.isGenerationAutomatic) = (true, true)
        record.agents.add(.init(host: "kv1", serial: "1"))
        #expect(try ClusterRecord(payload: record.payload) == record)
        #expect(throws: RecordError.self) { try ClusterRecord(payload: [0xff]) }
    }

    @Test func `records are ordered by era, then by epoch, then by sequence`() throws {
        let base = try Fixture.record()
        func recovery(_ token: String) throws -> ClusterRecord {
            try Fixture.record {
                $0.recover(as: token, clusterID: 8)
                $0.ballot.era += 1
            }
        }
        let recovered = try recovery("t2")
        let later = try Fixture.record { ($0.ballot, $0.sequence) = (Fixture.ballot(2), 0) }
        let ascending = [base, try Fixture.record { $0.sequence += 1 }, later, recovered]
        for (i, one) in ascending.enumerated() {
            for (j, other) in ascending.enumerated() {
                #expect(one.order(relativeTo: other) == (i < j ? .older : i > j ? .newer : .same), "\(i), \(j)")
            }
        }
        #expect(try recovery("t3").order(relativeTo: recovered) == .forked)
    }

    @Test func `data belongs to a former member only if the record says so`() throws {
        let record = try Fixture.record { ($0.removedMembers, $0.endedTimelines) = ([99], [.init(token: "t0", clusterId: 6)]) }
        let table: [(host: String, token: String, cluster: UInt64, member: UInt64, owner: ClusterRecord.DataOwner)] = [
            ("kv1", "", 7, 101, .currentMember), ("kv1", "t1", 7, 102, .unknown), ("kv1", "t1", 7, 99, .formerMember),
            ("kv1", "t1", 6, 101, .formerMember), ("kv1", "t1", 5, 101, .unknown), ("kv4", "t1", 7, 104, .unknown),
            // The log is unreadable.
            ("kv1", "t1", 0, 0, .currentMember), ("kv4", "t1", 0, 0, .formerMember), ("kv1", "t0", 0, 0, .formerMember),
            ("kv1", "", 0, 0, .unknown),
        ]
        for row in table {
            let data = AgentPB.MemberData(state: .present, token: row.token, clusterId: row.cluster, memberId: row.member)
            #expect(record.owner(of: data, on: row.host) == row.owner, "\(row)")
        }
    }

    @Test func `only operators raise the epoch, and no ballot overflows`() {
        let last = AgentPB.Ballot(epoch: 3, round: .max)
        #expect(last.successor(for: .agent(host: "kv1"), nonce: 0).epoch == 3 && last.successor(for: .operator(""), nonce: 0) > last)
        #expect(AgentPB.Ballot(epoch: .max).successor(for: .operator(""), nonce: 0).epoch == .max)
    }
}

@Suite struct RecordVerifierTests {
    private func verify(_ signed: AgentPB.SignedRecord, uid: String = Fixture.uid, known: ClusterRecord? = nil) throws {
        _ = try RecordVerifier(uid: uid, scheme: FakeSignatures.operator, known: known?.verified).verify(signed)
    }

    private func endorsed(_ record: ClusterRecord, _ basis: VerifiedRecord, by hosts: String...) -> AgentPB.SignedRecord {
        basis.child(record.payload, endorsedBy: hosts.map { FakeSignatures.agent($0).sign(ClusterRecord.message(record.payload)) })
    }

    @Test func `a record needs the signature of this cluster's operator`() throws {
        let signed = try Fixture.record().verified.signed
        try verify(signed)
        var (changed, byHost) = (signed, signed)
        changed.payload = try Fixture.record { $0.evicted = ["kv1"] }.payload
        byHost.signatures = [FakeSignatures.agent("kv1").sign(ClusterRecord.message(signed.payload))]
        for forged in [changed, byHost] { #expect(throws: RecordError.self) { try verify(forged) } }
        #expect(throws: RecordError.self) { try verify(signed, uid: "uid-2") }
        #expect(throws: RecordError.self) { try verify(signed, known: Fixture.record { $0.revoked = [.init(serial: "operator")] }) }
    }

    @Test func `an unattended record needs a majority of the voters' hosts`() throws {
        let basis = try Fixture.record().verified
        let (next, valid) = (basis.proposal, endorsed(basis.proposal, basis, by: "kv1", "kv2"))
        try verify(valid)
        var unfounded = valid
        unfounded.basisSignature = FakeSignatures.agent("kv1").sign(ClusterRecord.message(valid.basis))
        for forged in [endorsed(next, basis, by: "kv1", "kv1"), endorsed(next, basis, by: "kv1", "kv4"), unfounded] {
            #expect(throws: RecordError.self) { try verify(forged) }
        }
        #expect(throws: RecordError.self) { try verify(valid, known: Fixture.record { $0.evicted = ["kv2"] }) }
    }

    @Test func `only the listed certificates of those hosts count`() throws {
        let entries = ["kv1", "kv2"].map { AgentPB.ListedAgent(host: $0, serial: "agent:\($0)") } + [.init(host: "kv3", serial: "other")]
        let basis = try Fixture.record { $0.agents = AgentAllowlist(entries) }.verified
        try verify(endorsed(basis.proposal, basis, by: "kv1", "kv2"))
        #expect(throws: RecordError.self) { try verify(endorsed(basis.proposal, basis, by: "kv1", "kv3")) }
    }

    @Test func `not even all hosts together may do what needs an operator`() throws {
        let basis = try Fixture.record().verified
        let changes: [(inout ClusterRecord) -> Void] = [
            { $0.ballot.epoch += 1 }, { $0.sequence = .max }, { $0.evicted = ["kv4"] }, { $0.revoked = [.init(serial: "1")] },
            { $0.removedMembers = [103] }, { $0.membership = nil }, { $0.membership?.token = "t2" }, { $0.membership?.clusterID = "8" },
            { $0.membership?.isClosed = true }, { $0.membership?.members.removeLast() }, { $0.membership?.members[2].isLeaving = true },
            { $0.membership?.members[2].peerURL = "https://evil:2380" }, { $0.membership?.members.append(Fixture.member(3)) },
            { $0.operation?.losses = [Loss.outage.key] }, { $0.operation?.acceptors = ["kv1"] }, { $0.operation?.kind = "recover" },
            { $0.operation?.arguments = ["kv1"] }, { $0.operation?.options = .init(overriddenChecks: ["QUORUM"]) },
            { $0.operation?.options = .init(distrusted: ["kv2"]) }, { $0.agents.add(.init(host: "kv1", serial: "agent:kv1")) },
        ]
        for (index, change) in changes.enumerated() {
            var next = basis.proposal
            change(&next)
            #expect(throws: RecordError.self, "change \(index)") { try verify(endorsed(next, basis, by: "kv1", "kv2", "kv3")) }
        }
        for locked in [try Fixture.record { $0.open() }, try Fixture.record { $0.pauseReason = "why" }] {
            #expect(throws: RecordError.self) { try UnattendedPolicy.check(locked.verified.proposal, follows: locked) }
        }
        var wider = basis.proposal
        wider.membership?.members.append(Fixture.member(4))
        try UnattendedPolicy.check(wider, follows: basis.content)
    }
}

@Suite struct ClusterViewTests {
    private func select(_ records: [AgentPB.SignedRecord], promise: AgentPB.SignedBallot? = nil, known: VerifiedRecord? = nil)
        -> ClusterView
    {
        var view = ClusterView()
        for (index, record) in records.enumerated() { view.agents["kv\(index + 1)"] = .init(record: record, promise: promise) }
        view.selectRecord(RecordVerifier(uid: Fixture.uid, scheme: FakeSignatures.operator, known: known), known: known)
        return view
    }

    @Test func `the newest valid record wins, and the better supported of two timelines`() throws {
        let (old, new) = (try Fixture.record().verified, try Fixture.record { $0.sequence += 1 }.verified)
        let forged = AgentPB.SignedRecord(payload: try Fixture.record { $0.sequence += 9 }.payload, signatures: new.signed.signatures)
        let view = select([old.signed, new.signed, forged])
        #expect(view.record == new && Array(view.invalidRecords.keys) == ["kv3"] && view.forks == [])
        #expect(select([old.signed], known: new).record == new)
        let one = try Fixture.record { $0.recover(as: "t2", clusterID: 8) }.verified
        let other = try Fixture.record { $0.recover(as: "t3", clusterID: 9) }.verified
        let split = select([one.signed, other.signed, other.signed])
        #expect(split.record == other && split.forks.map(\.token) == ["t2"])
    }

    @Test func `a host cannot raise the epoch`() throws {
        let record = try Fixture.record().verified.signed
        let table: [(name: String, signer: FakeSignatures, epoch: UInt64)] = [
            ("operator", .operator, 9), ("operator", .agent("kv1"), 1), ("agent:kv1", .agent("kv1"), 1),
        ]
        for (name, signer, epoch) in table {
            let promise = try AgentPB.Ballot(epoch: 9, coordinator: name).signed(by: signer, uid: Fixture.uid)
            #expect(select([record], promise: promise).highestBallot.epoch == epoch)
        }
    }

    @Test func `the member list, the leader and the fault tolerance do not rest on one report`() throws {
        var view = try Fixture.view()
        view.members["kv3"]?.members?.removeFirst()
        view.members["kv3"]?.facts?.leaderID = 103
        view.members["kv3"]?.facts?.raftIndex = 1 << 40
        #expect(view.agreedMembers?.count == 3 && view.leader == "kv1" && view.members.lag(of: "kv1") == 0)
        #expect(view.tolerance(of: [101, 102, 103]) == 1 && view.tolerance(of: [101, 102, 103], stopped: 101) == 0)
        view.members["kv1"]?.peers = [102]
        #expect(view.tolerance(of: [101, 102, 103]) == 0)
        view.stop("kv2")
        #expect(view.agreedMembers == nil && view.tolerance(of: [101, 102, 103]) == -1)
    }

    @Test(arguments: [(101, 7), (102, 8)] as [(UInt64, UInt64)]) func `another member's report does not count`(id: UInt64, cluster: UInt64)
        throws
    {
        var view = try Fixture.view()
        view.add(.init(state: .healthy, memberId: id, clusterId: cluster), of: "kv2")
        #expect(view.members["kv2"]?.isHealthy == false)
    }
}
