// The decisions of the agent on kv1, on a host that exists only in memory.

import AgentProtocol
import Inventory
import Testing

@testable import Rules

private final class MemoryHost: HostSystem {
    var files: [StateFile: [UInt8]] = [:]
    var isFull = false
    var isUnreadable = false
    var auditLog: [AuditEntry] = []
    var file: InventoryDocument?
    var data = Fixture.data(101)
    var state = AgentPB.UnitState(active: "active", mainProcess: 1)
    var actions: [AgentPB.ControlRequest.Action] = []

    func read(_ file: StateFile) throws(AgentError) -> [UInt8]? {
        if isUnreadable { throw AgentError(.failed, "Input/output error") }
        return files[file]
    }
    func write(_ bytes: [UInt8], to file: StateFile) throws(AgentError) {
        if isFull { throw AgentError(.failed, "No space left on device") }
        files[file] = bytes
    }
    func audit(_ entry: AuditEntry) { auditLog.append(entry) }
    func writeDerivedFiles(_ record: ClusterRecord) {}
    func inventoryFile() -> InventoryDocument? { file }
    func unit() -> AgentPB.UnitState { state }
    func control(_ action: AgentPB.ControlRequest.Action) { actions.append(action) }
    func needsRestart() -> Bool { false }
    func memberData() -> AgentPB.MemberData { data }
    func labelData(token: String) { data.token = token }
    func quarantine(reason: String, operation: String) -> String {
        data = .init(state: .absent)
        return reason
    }
}

/// The kind of the error; nil if there is none.
private func failure<Value>(_ body: () throws -> Value) throws -> AgentError.Kind? {
    do { _ = try body() } catch let error as AgentError { return error.kind }
    return nil
}

@Suite struct RecordAcceptorTests {
    private let system = MemoryHost()

    /// A new agent process on the same files.
    private func start() -> RecordAcceptor {
        RecordAcceptor(
            HostRecord(name: "kv1", address: "10.0.0.1", port: 2378, cluster: "main", uid: Fixture.uid), system, FakeSignatures.agent("kv1")
        )
    }

    private func opened(_ epoch: UInt64) throws -> AgentPB.SignedRecord {
        var record = try Fixture.record { $0.open() }
        record.ballot = Fixture.ballot(epoch)
        return try record.verified.signed
    }

    private func promises(_ agent: RecordAcceptor, _ ballot: AgentPB.Ballot, by signer: FakeSignatures = .operator, takesOver: Bool = true)
        throws -> Bool
    {
        try agent.promise(.init(ballot: ballot.signed(by: signer, uid: Fixture.uid), takesOver: takesOver), by: signer.principal).refusal
            .isEmpty
    }

    private func step(_ agent: RecordAcceptor, epoch: UInt64, by caller: Principal = .operator("")) throws -> AgentError.Kind? {
        let header = AgentPB.StepHeader(cluster: "main", operation: "op", ballot: Fixture.ballot(epoch), step: "control")
        return try failure { try agent.authorizeStep(header, by: caller, allowsAgents: true) }
    }

    @Test func `a takeover fences the paused coordinator, also after a restart, and is audited`() throws {
        var agent = start()
        #expect(try step(agent, epoch: 1) == .unavailable)
        #expect(try agent.accept(opened(1)).refusal == "" && step(agent, epoch: 1) == nil)
        #expect(try step(agent, epoch: 1, by: .agent(host: "kv2")) == .denied)
        #expect(try !promises(agent, Fixture.ballot(2), takesOver: false) && promises(agent, Fixture.ballot(3)))
        agent = start()
        #expect(try step(agent, epoch: 1) == .fenced && system.auditLog.last?.phase == .refused)
        #expect(try agent.accept(opened(2)).refusal != "" && !promises(agent, Fixture.ballot(2)))
        #expect(try agent.accept(opened(3)).refusal == "" && step(agent, epoch: 3) == nil)
    }

    @Test func `a full disk acknowledges nothing, but still fences`() throws {
        let agent = start()
        try agent.learn(opened(1))
        system.isFull = true
        #expect(try failure { try promises(agent, Fixture.ballot(2)) } == .failed)
        #expect(try failure { try agent.accept(opened(2)) } == .refused && step(agent, epoch: 1) == .fenced)
        system.isFull = false
        agent.retryStoring()
        #expect(try start().record()?.ballot == Fixture.ballot(2))
    }

    @Test func `one copy of the record is enough, and unreadable files are never taken for missing ones`() throws {
        try start().learn(opened(1))
        system.files[.record] = [0xff]
        #expect(try step(start(), epoch: 1) == nil)
        system.files[.promise] = [0xff]
        #expect(try step(start(), epoch: 1) == .failed)
        (system.files[.promise], system.files[.recordCopy]) = (nil, nil)
        #expect(try failure { try start().record() } == .unavailable && step(start(), epoch: 1) == .failed)
    }

    @Test func `a record that cannot be read for a while is not replaced with an older one`() throws {
        let newest = try start().learn(opened(2))
        system.isUnreadable = true
        let agent = start()
        #expect(try failure { try agent.accept(opened(1)) } == .refused)
        agent.retryStoring()
        system.isUnreadable = false
        #expect(try agent.record() == newest && start().record() == newest)
    }

    @Test func `other clusters, other hosts and evicted agents are denied`() throws {
        let agent = start()
        try agent.learn(Fixture.record { $0.evicted = ["kv3"] }.verified.signed)
        try agent.authorize(.agent(host: "kv2"))
        for host in ["kv3", "kv9"] { #expect(try failure { try agent.authorize(.agent(host: host)) } == .denied) }
        for (uid, host) in [("uid-2", "kv1"), (Fixture.uid, "kv2")] {
            #expect(try failure { try agent.checkAddressee(uid: uid, host: host) } == .denied)
        }
        #expect(try failure { try agent.accept(Fixture.record { $0.uid = "uid-2" }.verified.signed) } == .denied)
    }

    @Test func `a proposal is endorsed only under its promise, and only towards this host's own file`() throws {
        let (agent, parent, caller) = (start(), try Fixture.record().verified, FakeSignatures.agent("kv1"))
        try agent.learn(parent.signed)
        var next = parent.proposal
        func endorse() throws -> AgentError.Kind? {
            try failure { try agent.endorse(.init(parent: parent.signed, payload: next.payload), by: caller.principal) }
        }
        #expect(try endorse() == .fenced)
        #expect(try !promises(agent, .init(epoch: 2, round: 1, coordinator: "agent:kv1"), by: caller))
        #expect(try promises(agent, next.ballot, by: caller) && endorse() == .denied, "this host has no inventory file")
        system.file = parent.inventory
        #expect(try endorse() == nil)
        next.membership?.members.append(Fixture.member(4))
        #expect(try endorse() == .denied)
        next = parent.proposal
        next.target = try Fixture.document([1, 2, 4], generation: 2)
        #expect(try endorse() == .denied)
    }
}

@Suite struct MemberGuardTests {
    private let system = MemoryHost()
    private var member: MemberGuard { MemberGuard(host: "kv1", system) }

    private func step(
        _ voters: [Int] = [1, 2, 3], by caller: Principal = .operator(""), _ change: (inout ClusterRecord) -> Void = { _ in }
    ) throws
        -> AuthorizedStep
    {
        AuthorizedStep(header: .init(), caller: caller, record: try Fixture.record(voters, change), operation: .init(id: "op"))
    }

    @Test func `a server starts only on its own data`() throws {
        for data in [.init(state: .absent), .init(state: .unknown), Fixture.data(102)] {
            system.data = data
            #expect(try failure { try member.control([.start], step()) } == .refused)
        }
        system.data = Fixture.data(101)
        #expect(try failure { try member.control([.start], step([2, 3, 4])) } == .refused && system.actions == [])
        #expect(try member.control([.start], step()).isChanged && system.actions == [.start])
    }

    @Test func `only an operator stops a server, and a quorum only if that was confirmed`() throws {
        #expect(try failure { try member.control([.stop], step(by: .agent(host: "kv2"))) } == .denied)
        #expect(try !member.control([.restart], step(by: .agent(host: "kv2"))).isChanged)
        #expect(try failure { try member.control([.stop], step([1])) } == .refused && system.actions == [])
        #expect(try member.control([.stop], step([1]) { $0.open(.outage) }).isChanged)
    }

    @Test func `data is quarantined only if it is no current member's, its loss was confirmed, and its server is stopped`() throws {
        let confirmed = try step { $0.open(.quarantine(host: "kv1")) }
        #expect(try !member.quarantine(reason: "removed", confirmed).isChanged)
        system.data = Fixture.data(99)
        #expect(try failure { try member.quarantine(reason: "removed", confirmed) } == .refused)
        system.state = .init(active: "inactive")
        #expect(try failure { try member.quarantine(reason: "removed", step { $0.open() }) } == .refused)
        #expect(try failure { try member.quarantine(reason: "../x", confirmed) } == .invalidRequest && system.data.state == .present)
        #expect(try member.quarantine(reason: "removed", confirmed).isChanged && system.data.state == .absent)
    }

    @Test func `a server is retired only by a record that names it`() throws {
        #expect(try !member.stopRetiredServer(Fixture.record([2, 3, 4])) && system.actions == [])
        #expect(try member.stopRetiredServer(Fixture.record([2, 3, 4]) { $0.removedMembers = [101] }))
        #expect(system.actions == [.stop, .disable, .mask] && system.data.state == .present)
    }

    @Test func `a membership call must follow from the record`() throws {
        let loss = Loss.removeMember(name: "kv2", id: 102)
        func decided(_ losses: [Loss], isLeaving: Bool) throws -> AuthorizedStep {
            try step { record in
                record.open()
                record.operation?.losses = losses.map(\.key)
                record.membership?.update("kv2") { $0.isLeaving = isLeaving }
            }
        }
        let remove = AgentPB.ChangeClusterRequest(action: .remove, memberId: 102)
        try member.check(remove, decided([loss], isLeaving: true))
        try member.check(.init(action: .addLearner, peerUrl: Fixture.member(3).peerURL), step())
        let refused: [(AgentPB.ChangeClusterRequest, AuthorizedStep)] = [
            (remove, try decided([loss], isLeaving: false)), (remove, try decided([], isLeaving: true)),
            (.init(action: .moveLeader, memberId: 102), try decided([loss], isLeaving: true)),
            (.init(action: .addLearner, peerUrl: Fixture.member(4).peerURL), try step()),
            (.init(action: .updatePeerUrl, memberId: 102, peerUrl: "https://evil:2380"), try step()),
            (.init(action: .promote, memberId: 999), try step()), (.init(action: .testWrite), try step()),
            (.init(action: .enableAuthentication), try step()),
        ]
        for (request, step) in refused { #expect(try failure { try member.check(request, step) } == .refused, "\(request)") }
    }
}
