// Which agents a record lists, and which of its revocations a rollback has undone.

import AgentProtocol
import Rules
import Testing

private func certificate(_ serial: String, of owner: String, notAfter: Int64 = Fixture.now + 86_400) -> AgentPB.IssuedCertificate {
    .init(ca: "agent", serial: serial, owner: owner, notAfter: notAfter)
}

@Suite struct AgentAllowlistTests {
    private let old = certificate("01", of: "kv1")
    private let new = certificate("02", of: "kv1")

    @Test func `a certificate stays listed until its host presents a later one`() throws {
        var record = try Fixture.record { $0.issued = [old, new] }
        record.agents = AgentAllowlist([.init(old), .init(new)])
        AgentAllowlist.update(in: &record, presented: [.init(old)], now: Fixture.now)
        #expect(record.agents.entries.count == 2)
        #expect([old, new].map { AgentAllowlist.needsUpdate(in: record, for: .init($0)) } == [false, true])

        AgentAllowlist.update(in: &record, presented: [.init(new)], now: Fixture.now)
        #expect(record.agents.entries == [.init(new)] && record.revoked.map(\.serial) == ["01"])
        AgentAllowlist.update(in: &record, presented: [.init(old)], now: Fixture.now)
        #expect(!record.agents.admits("kv1", serial: "01") && record.agents.admits("kv1", serial: "02"))
    }

    @Test func `a host that reports another's serial number neither becomes it nor gets it revoked`() throws {
        var record = try Fixture.record { $0.issued = [old] }
        AgentAllowlist.update(in: &record, presented: [.init(old), .init(host: "kv2", serial: "01")], now: Fixture.now)
        AgentAllowlist.update(
            in: &record, presented: [.init(host: "kv2", serial: "03"), .init(host: "kv3", serial: "not a number")], now: Fixture.now)
        #expect(record.revoked.isEmpty && record.agents.entries == [.init(old), .init(host: "kv2", serial: "03")])
    }

    @Test func `only certificates that were listed sign backups, also in a successor`() throws {
        var record = try Fixture.record { $0.issued = [certificate("ff", of: "kv1")] }
        record.agents = AgentAllowlist([.init(old)])
        AgentAllowlist.update(in: &record, presented: [.init(new)], now: Fixture.now)
        var successor = AgentAllowlist([.init(host: "kv1", serial: "03")], unknownUntil: Fixture.now + 1)
        #expect(successor.maySignBackups(serial: "ff", issued: Fixture.now))
        successor.inheritSigners(from: record.agents)
        #expect(["01", "02", "03", "ff"].map { successor.maySignBackups(serial: $0, issued: Fixture.now) } == [true, true, true, false])
    }

    @Test func `a revoked holder of CA keys is never forgotten`() throws {
        var holder = certificate("04", of: "operator bob")
        holder.hasCaKeys = true
        var record = try Fixture.record { $0.issued = [old, holder] }
        record.revoke([old, holder], now: Fixture.now + 3650 * 86_400)
        #expect(record.revoked.map(\.serial) == ["04"])

        record.exposedCAs = [.init(holder: "carol", role: "client", fingerprint: "00")]
        record.revoke([certificate("05", of: "operator carol")], now: Fixture.now + 3650 * 86_400)
        #expect(record.revoked.map(\.serial) == ["04", "05"])
    }

    @Test(arguments: ["", "hash"])
    func `an application's expired certificates are revoked with its present one`(password: String) throws {
        let (year, owner): (Int64, String) = (365 * 86_400, AgentPB.IssuedCertificate.applicationPrefix + "shop")
        var record = try Fixture.record { $0.issued = [] }
        for number: Int64 in 0..<4 {
            var credential = certificate("0\(number)", of: owner)
            credential.notBefore = Fixture.now + number * year + 600
            credential.notAfter = Fixture.now + (number + 1) * year
            credential.passwordHash = password
            record.issued.add(credential: credential)
            record.revoke([], now: credential.notBefore)
        }
        record.revoke(record.credentials, now: Fixture.now + 4 * year)
        #expect(record.revoked.map(\.serial) == ["00", "01", "02", "03"])
        record.revoke([], now: Fixture.now + 6 * year)
        #expect(record.revoked.isEmpty)
    }

    @Test func `the first list keeps the hosts that are down`() throws {
        var record = try Fixture.record { $0.issued = [old, certificate("03", of: "kv2")] }
        #expect(record.agents.admits("kv1", serial: "ff"))
        record.agents.start(absent: ["kv1"], issued: record.issued)
        #expect(record.agents.entries == [.init(old)] && !record.agents.admits("kv1", serial: "ff"))
    }
}

@Suite struct UndoneAccessChangesTests {
    @Test func `a record lacks what another has revoked, whichever is newer`() throws {
        let lost = try Fixture.record {
            $0.revoked = [
                certificate("01", of: "operator bob"), certificate("02", of: "kv1"), certificate("03", of: "kv9"),
                certificate("04", of: "client expired", notAfter: 1),
            ]
            $0.issued = [certificate("05", of: "client shop")]
            $0.evicted = ["kv2", "kv9"]
        }
        var record = try Fixture.record {
            $0.ballot.epoch += 9
            $0.operation = .init(id: "last", state: "done", changed: Fixture.now)
        }
        let undone = UndoneAccessChanges(in: record, accordingTo: [lost])
        #expect(
            undone.summary == "the revocation of host kv9, operator bob, and the grant to client shop" && undone.evictedHosts == ["kv2"])
        #expect(UndoneAccessChanges(in: lost, accordingTo: [record]).isEmpty)

        undone.apply(to: &record, now: Fixture.now)
        let rest = UndoneAccessChanges(in: record, accordingTo: [lost])
        #expect(rest.summary == nil && !rest.isEmpty && record.evicted == ["kv9"])
        var prepared = record
        prepared.issued.append(.init(ca: "client", serial: "06", owner: "kv4", notAfter: Fixture.now + 1))
        #expect(UndoneAccessChanges(in: record, accordingTo: [prepared]).summary == "the grant to host kv4")
        record.origin += 1
        #expect(UndoneAccessChanges(in: record, accordingTo: [lost]).isEmpty)
    }

    @Test func `a repeated revocation keeps track of the CA keys that its operator has`() throws {
        let held = AgentPB.ExposedCA(holder: "bob", role: "client", fingerprint: "00")
        let lost = try Fixture.record {
            $0.revoked = [certificate("01", of: "operator bob")]
            $0.formerHolders = [held]
        }
        var record = try Fixture.record()
        UndoneAccessChanges(in: record, accordingTo: [lost]).apply(to: &record, now: Fixture.now)
        #expect(record.formerHolders == [held])

        // A departure has ended the entry.
        record.formerHolders = []
        #expect(UndoneAccessChanges(in: record, accordingTo: [lost]).isEmpty)
    }

    @Test func `a target's record counts only if the cluster lacks its revocations, and a current operator has signed it`() throws {
        func view(_ current: ClusterRecord, signer: Principal) throws -> ClusterView {
            let lost = try Fixture.record { $0.revoked = [certificate("01", of: "operator bob")] }
            let signature = FakeSignatures(principal: signer).sign(ClusterRecord.message(lost.payload))
            var view = ClusterView()
            view.record = try current.verified
            view.agents["kv1"] = .init(targetRecords: [.init(payload: lost.payload, signatures: [signature])])
            view.findUndoneAccessChanges(RecordVerifier(uid: Fixture.uid, scheme: FakeSignatures.operator, known: view.record), stored: nil)
            return view
        }

        #expect(try view(Fixture.record(), signer: .operator("carol")).undoneAccessChanges.summary == "the revocation of operator bob")
        for signer in [Principal.operator("expired"), .agent(host: "kv1")] {
            let forged = try view(Fixture.record(), signer: signer)
            #expect(forged.undoneAccessChanges.isEmpty && forged.hostsWithUnverifiedChanges == ["kv1"])
        }
        let lagging = try view(Fixture.record { $0.revoked = [certificate("01", of: "operator bob")] }, signer: .operator("expired"))
        #expect(lagging.undoneAccessChanges.isEmpty && lagging.hostsWithUnverifiedChanges.isEmpty)
    }
}

@Suite struct StoredRecordTests {
    private func isRefuted(_ stored: ClusterRecord, by records: [String: ClusterRecord]) throws -> Bool {
        try stored.verified.isRefuted(by: records.mapValues { .init(record: try $0.verified.signed) })
    }

    @Test func `a majority with an earlier record refutes a stored one, unless any host has that`() throws {
        let (earlier, stored) = (try Fixture.record(), try Fixture.record { $0.sequence += 1 })
        #expect(try isRefuted(stored, by: ["kv1": earlier, "kv2": earlier]))
        #expect(try !isRefuted(stored, by: ["kv1": earlier, "kv4": earlier]))
        #expect(try !isRefuted(stored, by: ["kv1": earlier, "kv2": earlier, "kv4": stored]))
    }

    @Test func `the earlier voters refute their replacement, but not a recovery`() throws {
        let earlier = try Fixture.record()
        var stored = try Fixture.record {
            $0.sequence += 1
            $0.membership?.members = [Fixture.member(4)]
        }
        #expect(try isRefuted(stored, by: ["kv1": earlier, "kv2": earlier]))
        stored.ballot.era += 1
        #expect(try !isRefuted(stored, by: ["kv1": earlier, "kv2": earlier]))
    }
}
