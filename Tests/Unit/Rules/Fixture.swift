// A healthy cluster for tests to change. Host kvN has the address 10.0.0.N, and its member the ID 100 + N.

import AgentProtocol
import Formats
import Inventory
import Rules

/// A signature is the signer's name and a digest. The name is also the certificate's serial number.
struct FakeSignatures: SignatureScheme {
    var principal: Principal

    static let `operator` = FakeSignatures(principal: .operator(""))
    static func agent(_ host: String) -> FakeSignatures { FakeSignatures(principal: .agent(host: host)) }

    func sign(_ message: [UInt8]) -> AgentPB.Signature {
        let name = Array(principal.description.utf8)
        return AgentPB.Signature(certificate: name, value: ClusterRecord.digest(name + message))
    }

    func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> Signer? {
        let name = String(decoding: signature.certificate, as: UTF8.self)
        guard signature.value == ClusterRecord.digest(signature.certificate + message) else { return nil }
        return Principal(commonName: name).map { Signer($0, serial: name, hasExpired: $0 == .operator("expired")) }
    }
}

enum Fixture {
    static let uid = "uid-1"
    static let now: Int64 = 1_800_000_000

    /// Four hosts, of which the others are spares. `spec` is one more line of the specification.
    static func document(_ voters: [Int] = [1, 2, 3], generation: Int = 1, spec: String = "") throws -> InventoryDocument {
        let hosts = (1...max(4, voters.max() ?? 0)).map {
            "    kv\($0): {address: 10.0.0.\($0), role: \(voters.contains($0) ? "voter" : "spare")}\n"
        }
        let policy = voters.count % 2 == 0 ? "  policy: {evenVoters: true}\n" : ""
        let text = "metadata: {name: main, generation: \(generation)}\nspec:\n  \(spec)\n\(policy)  hosts:\n" + hosts.joined()
        return try InventoryDocument(parsing: text)
    }

    static func member(_ number: Int, wasStarted: Bool = true) -> Ledger.Member {
        .init(name: "kv\(number)", peerURL: "https://10.0.0.\(number):2380", wasStarted: wasStarted, id: hex16(UInt64(100 + number)))
    }

    /// The record of timeline t1, whose cluster ID is 7.
    static func record(_ voters: [Int] = [1, 2, 3], _ change: (inout ClusterRecord) -> Void = { _ in }) throws -> ClusterRecord {
        var record = ClusterRecord(uid: uid, inventory: try document(voters))
        record.membership = Ledger(
            cluster: "main", state: .active, token: "t1", clusterID: hex16(7), generation: 1, digest: record.inventory.inventory.digest,
            members: voters.map { member($0) })
        (record.sequence, record.ballot) = (5, ballot(1))
        change(&record)
        return record
    }

    static func ballot(_ epoch: UInt64) -> AgentPB.Ballot { AgentPB.Ballot(epoch: epoch, coordinator: "operator") }
    static func data(_ id: UInt64) -> AgentPB.MemberData { .init(state: .present, token: "t1", clusterId: 7, memberId: id) }

    static func view(_ voters: [Int] = [1, 2, 3]) throws -> ClusterView { try view(of: record(voters)) }

    /// Every host has the record and its inventory file, and every voter serves. kv1 leads.
    static func view(of record: ClusterRecord?) throws -> ClusterView {
        var view = ClusterView()
        view.record = try record?.verified
        let inventory = try (record?.inventory ?? document()).inventory
        let members = record?.membership?.members ?? []
        let listed = members.map { AgentPB.ListedMember(id: $0.memberID, peerUrl: $0.peerURL, isLearner: !$0.wasStarted) }
        for host in inventory.hosts {
            var agent = AgentPB.ObserveResponse(host: host.name, address: host.address, wallClock: now * 1_000_000_000)
            (agent.data, agent.unit, agent.inventoryDigest) = (.init(state: .absent), .init(active: "inactive"), inventory.digest.hex)
            agent.certificates = [.init(name: "server", notAfter: now + 30 * 86_400)]
            agent.intermediates = [.init(name: "client"), .init(name: "peer")]
            if let id = members.first(where: { $0.name == host.name && $0.wasStarted })?.memberID {
                (agent.data, agent.unit) = (data(id), .init(active: "active", mainProcess: 1))
                var report = AgentPB.MemberReport(state: .healthy, memberId: id, clusterId: 7, leaderId: 101)
                (report.members, report.knowsPeers, report.peers) = (listed, true, listed.map(\.id))
                view.add(report, of: host.name)
            }
            (view.agents[host.name], view.records[host.name]) = (agent, view.record)
        }
        return view
    }
}

extension ClusterRecord {
    var verified: VerifiedRecord { get throws { try VerifiedRecord(signing: self, with: FakeSignatures.operator) } }

    mutating func open(_ losses: Loss...) {
        operation = AgentPB.Operation(id: "op", kind: "apply", owner: "operator", state: "open", losses: losses.map(\.key))
    }

    /// Replaces the current timeline, as a recovery does.
    mutating func recover(as token: String, clusterID: UInt64) {
        guard var next = membership else { return }
        end(next.timeline)
        (next.token, next.clusterID) = (token, hex16(clusterID))
        membership = next
    }
}

extension VerifiedRecord {
    /// The next record, as the agent on kv1 proposes it when it opens an unattended operation.
    var proposal: ClusterRecord {
        var next = content
        (next.sequence, next.parent) = (content.sequence + 1, digest)
        next.ballot = content.ballot.successor(for: .agent(host: "kv1"), nonce: 0)
        next.operation = AgentPB.Operation(id: "converge-00a1b2", kind: ReconcileOperationNames.kind, owner: "agent:kv1", state: "open")
        return next
    }
}

extension ClusterView {
    mutating func edit(_ change: (inout ClusterRecord) -> Void) throws {
        guard var content = record?.content else { throw RecordError("the view has no record") }
        change(&content)
        record = try content.verified
    }

    mutating func stop(_ host: String) {
        agents[host]?.unit = .init(active: "inactive")
        members[host] = MemberView(health: .down("Connection refused"))
    }

    mutating func erase(_ host: String) {
        stop(host)
        agents[host]?.data = .init(state: .absent)
    }

    mutating func disconnect(_ host: String) {
        (agents[host], records[host], unreachable[host]) = (nil, nil, "timeout")
        if members[host] != nil { members[host] = MemberView(health: .unknown("timeout")) }
    }

    mutating func leaveFormerMember(on host: String) throws {
        try edit { $0.removedMembers = [99] }
        agents[host]?.data = Fixture.data(99)
        agents[host]?.unit = .init(active: "active", mainProcess: 1)
    }
}
