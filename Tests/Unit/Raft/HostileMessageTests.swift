// No message from another member may end the process, now or after a restart.

import Primitives
import Raft
import TestSupport
import Testing

struct HostileMessageTests {
    private let ids = [MemberID(1), MemberID(2), MemberID(3)]

    @Test(arguments: [.max, .max - 1, RaftNode.counterMax, RaftNode.counterMax - 1, 1 << 40] as [Term])
    func `a cluster elects leaders and commits after a message with a huge term`(term: Term) throws {
        let runner = ScriptRunner(bugs: [])
        let sentences = [
            "Members 1, 2 and 3 start", "1 campaigns", #"1 proposes "a""#, "1 receives heartbeat from 2: term \(term)",
            "2 receives heartbeat from 3: term \(term)", "3 receives heartbeat from 2: term \(term)", "Everybody restarts",
            "100 ticks pass", #"The leader proposes "b""#, #"Everybody has "a", "b""#,
        ]
        for sentence in sentences { try runner.perform(sentence) }
    }

    @Test func `a member does not follow a leader that lacks committed entries`() {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: .none, commit: 3)
        restart.entries = (1...3).map { Entry(term: 2, index: $0) }
        restart.confState = ConfState(voters: ids)
        var node = RaftNode(settings: Settings(id: ids[0]), seed: 1, restart: restart)
        node.step(Message(.append, to: ids[0], from: ids[1], term: 3, logTerm: 2, index: 1, entries: [Entry(term: 3, index: 2)]))
        node.step(Message(.heartbeat, to: ids[0], from: ids[1], term: 3))
        let responses = sent(by: &node)
        #expect(responses.isEmpty && node.leader == .none && node.lastRejection == .contradictsCommitted)
        // If the first message was forged, the real leader's next append clears the divergence.
        node.step(Message(.append, to: ids[0], from: ids[1], term: 3, logTerm: 2, index: 3, entries: [Entry(term: 3, index: 4)]))
        #expect(node.leader == ids[1] && node.lastIndex == 4)
    }

    @Test func `a second leader of the same term is recognized by its entries`() {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: ids[0], commit: 2)
        restart.entries = [Entry(term: 2, index: 1), Entry(term: 2, index: 2, data: [1])]
        restart.confState = ConfState(voters: ids)
        var node = RaftNode(settings: Settings(id: ids[0]), seed: 1, restart: restart)
        node.step(Message(.append, to: ids[0], from: ids[1], term: 2, logTerm: 2, index: 1, entries: [Entry(term: 2, index: 2, data: [2])]))
        node.campaign()
        let responses = sent(by: &node)
        #expect(responses.isEmpty && node.lastRejection == .contradictsCommitted)
    }

    @Test(arguments: [LogIndex(1), 2]) func `a probe is refused if the previous entry has other contents`(commit: LogIndex) {
        func member(_ id: MemberID, data: UInt8) -> RaftNode {
            var restart = RaftNode.InitialState()
            restart.hardState = HardState(term: 2, vote: .none, commit: commit)
            restart.entries = [Entry(term: 2, index: 1), Entry(term: 2, index: 2, data: [data])]
            restart.confState = ConfState(voters: ids)
            return RaftNode(settings: Settings(id: id), seed: 1, restart: restart)
        }
        var leader = member(ids[0], data: 1)
        elect(&leader)
        let probes = sent(by: &leader).filter { $0.kind == .append && $0.to == ids[2] }
        var same = member(ids[2], data: 1)
        var other = member(ids[2], data: 2)
        for probe in probes {
            same.step(probe)
            other.step(probe)
        }
        #expect(same.leader == ids[0] && same.lastIndex == 3)
        #expect(other.leader == .none && other.lastIndex == 2 && other.lastRejection == .contradictsCommitted)
    }

    @Test func `random messages trip no invariant in any role`() throws {
        let seed = try #require(UInt64(ExternalTools.seed))
        print("seed \(seed)")
        var random = SeededRandom(seed: seed)
        for _ in 0..<500 {
            var restart = RaftNode.InitialState()
            restart.confState = ConfState(voters: ids)
            var node = RaftNode(settings: Settings(id: ids[0]), seed: random.next(), restart: restart)
            for _ in 0..<100 {
                switch Int.random(in: 0..<12, using: &random) {
                case 0: node.campaign()
                case 1: node.tick()
                case 2: node.propose([1])
                case 3: node.readIndex([1])
                case 4: elect(&node)
                default: node.step(message(for: node, &random))
                }
                if random.chance(1, in: 2) { work(&node) }
            }
            work(&node)
            #expect(node.term < RaftNode.counterMax / 2, "seed \(seed)")
        }
    }

    private func elect(_ node: inout RaftNode) {
        node.campaign()
        node.step(Message(.preVoteResponse, to: ids[0], from: ids[1], term: node.term + 1))
        work(&node)
        node.step(Message(.voteResponse, to: ids[0], from: ids[1], term: node.term))
    }

    private func work(_ node: inout RaftNode) {
        while node.hasReady {
            let ready = node.ready()
            if let ticket = ready.ticket { node.persisted(through: ticket) }
            if let snapshot = ready.snapshot { node.applied(to: snapshot.metadata.index) }
            if let last = ready.committed.last { node.applied(to: last.index) }
        }
    }

    /// Most numbers are close to the member's own, so that the message gets past the first checks. The others are extreme.
    private func message(for node: borrowing RaftNode, _ random: inout SeededRandom) -> Message {
        func near(_ value: UInt64) -> UInt64 {
            let extremes: [UInt64] = [0, .max, .max - 1, RaftNode.counterMax, 1 << 63]
            if random.chance(1, in: 20) { return extremes[Int(random.next() % 5)] }
            return random.chance(1, in: 2) ? value : value &+ random.next() % 5 &- 2
        }
        func member() -> MemberID { MemberID(random.next() % 5) }
        let kind = Message.Kind.allCases[Int(random.next() % UInt64(Message.Kind.allCases.count))]
        var message = Message(kind, to: ids[0], from: member(), term: near(node.term), logTerm: near(node.lastTerm))
        (message.index, message.commit, message.rejectHint) = (near(node.lastIndex), near(node.lastIndex), near(node.lastIndex))
        (message.reject, message.context) = (random.chance(1, in: 3), Bytes(bigEndian: near(1)))
        let (index, term) = (message.index, message.term)
        message.entries = (0..<random.next() % 3).map { Entry(term: near(term), index: near(index &+ $0 &+ 1), data: [1]) }
        let conf = random.chance(1, in: 2) ? ConfState(voters: ids) : ConfState(voters: [member(), member()], learners: [member()])
        message.snapshot = Snapshot(metadata: SnapshotMetadata(index: near(node.lastIndex), term: near(node.term), confState: conf))
        return message
    }
}
