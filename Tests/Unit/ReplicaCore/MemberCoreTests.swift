import Formats
import GRPC
import MVCC
import Primitives
import Protobuf
import Raft
import ReplicaCore
import StateMachine
import Testing

private struct NoPasswords: PasswordHasher {
    func hash(_ password: Bytes) -> Bytes? { nil }
    func matches(_ password: Bytes, hash: Bytes) -> Bool { false }
}

@Suite struct MemberCoreTests {
    private let id = MemberID(1), other = MemberID(2)

    private func raft(voters: [MemberID]) -> RaftNode {
        var restart = RaftNode.InitialState()
        restart.confState = ConfState(voters: voters)
        return RaftNode(settings: Raft.Settings(id: id), seed: 1, restart: restart)
    }

    private func core() throws -> MemberCore {
        let state = try StateMachine(InMemoryStore(), settings: .init(member: id, cluster: ClusterID(1)), hasher: NoPasswords())
        return MemberCore(raft(voters: [id]), state, fencedAfter: nil)
    }

    /// Performs all pending actions and returns their descriptions.
    private func drive(_ core: MemberCore) -> [String] {
        var done: [String] = []
        while let action = core.next() {
            switch action {
            case .persistFencing: done.append("silence")
            case .leadershipChanged(let leader):
                done.append("leader \(leader.leader)")
                _ = core.leadershipChanged(leader)
            case .accept: done.append("accept")
            case .write(let entries, _): done.append("write \(entries.count)")
            case .send(let messages): done.append("send \(messages.count)")
            case .sync(let ticket):
                done.append("sync")
                core.raft.persisted(through: ticket)
            case .apply(let entries):
                done.append("apply \(entries.count)")
                var output: Bytes = []
                for entry in entries { _ = core.apply(entry, entry.data ?? [], isAwaited: false, output: &output) }
                _ = core.applied(through: entries[entries.count - 1].index)
            case .confirm: done.append("confirm")
            }
        }
        return done
    }

    private func put(_ id: UInt64) -> Bytes {
        var header = RequestHeader()
        header.id = id
        var data: Bytes = []
        let request = PutRequest(key: [1], value: [2]).encoded()
        InternalRaftRequest.append(to: &data, header: header, kindField: RequestKind.put, body: request.rawSpan)
        return data
    }

    @Test func `an entry is written and synced before it is applied`() throws {
        let core = try core()
        core.raft.campaign()
        #expect(drive(core).last == "apply 1")
        #expect(core.isEstablishedLeader && core.canReadLocally)
        core.proposals.add(.init(data: put(1), started: 0))
        core.proposals.add(.init(data: put(2), started: 0))
        core.proposals.offer(to: &core.raft)
        #expect(drive(core) == ["write 2", "sync", "write 0", "apply 2"])
        #expect(core.state.kv.currentRevision == 3)
    }

    @Test func `leader-only proposals are dropped when the leadership ends`() {
        var raft = raft(voters: [id, other])
        raft.step(Message(.heartbeat, to: id, from: other, term: 7))
        while raft.hasReady { if let ticket = raft.ready().ticket { raft.persisted(through: ticket) } }
        var proposals = ProposalQueue()
        proposals.add(.init(data: [1], started: 0, onlyIn: 6))
        proposals.add(.init(data: [2], started: 0))
        proposals.offer(to: &raft)
        let passedOn = raft.ready().messages.flatMap(\.entries).map(\.data)
        #expect(passedOn == [[2]])
        #expect(proposals.first == nil)
    }

    @Test func `each retry of a read has a new token, and a response to any of them counts`() {
        var raft = raft(voters: [id, other])
        raft.step(Message(.heartbeat, to: id, from: other, term: 1))
        var reads = PendingReads()
        reads.add((0, { _ in }))
        reads.requestIndex(&raft, id: 1, now: 0)
        reads.retry(&raft, askedBefore: 5, now: 10) { 2 }
        let tokens = raft.ready().messages.filter { $0.kind == .readIndex }.compactMap { $0.entries[0].data }
        #expect(tokens == [Bytes(bigEndian: 1), Bytes(bigEndian: 2)])
        raft.step(Message(.readIndexResponse, to: id, from: other, term: 1, index: 9, entries: [Entry(data: tokens[0])]))
        for state in raft.ready().readStates { reads.confirm(state, now: 11) }
        var stalled = reads
        #expect(reads.takeReady(applied: 8).isEmpty && reads.takeReady(applied: 9).count == 1)
        #expect(stalled.takeExpired(before: 12).count == 1, "a read whose index is never applied times out")
    }

    @Test func `a single voter that is adding another one does not read at once`() throws {
        let core = try core()
        core.raft.campaign()
        _ = drive(core)
        #expect(core.canReadLocally)
        core.raft.proposeConfChange([1])
        #expect(!core.canReadLocally)
    }

    @Test func `a refused membership change does not restart lease TTLs`() throws {
        let core = try core()
        core.raft.campaign()
        _ = drive(core)
        var output: Bytes = []
        core.state.clock.now = .second
        var batch = StoreBatch(number: 1)
        _ = try core.state.lessor.grant(LeaseID(5), ttl: 10, now: .second, into: &batch)
        core.state.clock.now = 6 * .second
        let empty = Entry(term: core.raft.term, index: core.state.appliedIndex + 1)
        _ = core.apply(empty, [], isAwaited: false, output: &output)
        #expect(core.state.lessor.timeToLive(LeaseID(5), now: 6 * .second)?.remaining == 5)
    }

    @Test func `large entries make a snap file due before the entry count does`() {
        var marks = WALRetention(every: 1000, bytesMost: 100, filesKept: 2, lastIndex: 5, indexes: [5])
        #expect(!marks.isDue(at: 7, bytes: 100) && marks.isDue(at: 7, bytes: 101))
        #expect(!marks.isDue(at: 5, bytes: 500), "there is nothing behind the last file")
        let file = SnapFile(data: nil, index: 7, term: 1, confState: [])
        marks.capture(file, bytes: 101)
        #expect(!marks.isDue(at: 8, bytes: 900), "one file at a time")
        _ = marks.takeFileToWrite(storedThrough: 7)
        _ = marks.mark(file, after: 1)
        _ = marks.synced(2).map { marks.keep($0) }
        #expect(!marks.isDue(at: 8, bytes: 201) && marks.isDue(at: 8, bytes: 202))
    }

    @Test func `large entries are compacted from memory although there are few`() throws {
        let core = try core()
        core.raft.campaign()
        _ = drive(core)
        for id in UInt64(1)...20 {
            core.proposals.add(.init(data: put(id), started: 0))
            core.proposals.offer(to: &core.raft)
            _ = drive(core)
        }
        let each = core.raft.entry(at: 5)!.weight
        #expect(core.raft.heldBytes > 20 * each)
        func forgettable(_ bytes: Int) -> LogIndex? {
            core.batches.compactableIndex(core.raft, kept: 100, atLeast: 10, bytesMost: bytes)
        }
        #expect(forgettable(10 * each) == nil, "the store has nothing yet")
        let batch = core.batches.take(from: core.state, now: 0)
        _ = core.batches.committed(batch.number)
        #expect(forgettable(30 * each) == nil)
        let last = core.raft.lastIndex
        #expect(forgettable(10 * each) == last - 5)
        core.raft.compact(to: last - 5)
        #expect(core.raft.heldBytes == 5 * each && core.raft.firstIndex == last - 4)
        #expect(forgettable(10 * each) == nil)
        #expect(forgettable(0) == last)
    }

    @Test func `the WAL is released up to the second newest snap file once the snapshot record is synced`() {
        func file(_ index: LogIndex) -> SnapFile { SnapFile(data: nil, index: index, term: 1, confState: []) }
        var marks = WALRetention(every: 10, filesKept: 2, lastIndex: 0, indexes: [0])
        #expect(!marks.isDue(at: 10) && marks.isDue(at: 11) && marks.isDue(at: 3, needed: 2))
        var released: [LogIndex?] = []
        for (index, ticket) in [(LogIndex(11), WriteTicket(4)), (22, 8)] {
            marks.capture(file(index))
            #expect(marks.takeFileToWrite(storedThrough: index - 1) == nil)
            #expect(marks.takeFileToWrite(storedThrough: index) == file(index))
            #expect(marks.mark(file(index), after: ticket) != nil)
            #expect(marks.synced(ticket) == nil)
            let mark = marks.synced(ticket + 1)
            released.append(mark.flatMap { marks.keep($0) })
        }
        #expect(released == [0, 11])
    }
}
