// When a leader's process is reported gone, the followers campaign without waiting for an election timeout.

import Primitives
import Raft
import Testing

struct FastFailoverTests {
    private static let ids = [MemberID(1), MemberID(2), MemberID(3)]
    private static let (one, two, three) = (ids[0], ids[1], ids[2])

    /// A member of three that follows `leader` in term 2.
    private static func follower(_ id: MemberID, of leader: MemberID, preVote: Bool = true) -> RaftNode {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: leader, commit: 0)
        restart.confState = ConfState(voters: ids)
        var settings = Settings(id: id)
        settings.preVote = preVote
        var node = RaftNode(settings: settings, seed: 1, restart: restart)
        node.step(Message(.heartbeat, to: id, from: leader, term: 2))
        #expect(node.softState == SoftState(role: .follower, leader: leader))
        return node
    }

    private static func ticksToCampaign(_ node: inout RaftNode) -> Int {
        var ticks = 0
        while node.softState.role == .follower {
            node.tick()
            ticks += 1
        }
        return ticks
    }

    @Test func `followers that know the leader is gone campaign in order, long before an election timeout`() {
        var first = Self.follower(Self.one, of: Self.two)
        var second = Self.follower(Self.three, of: Self.two)
        first.reportGone(Self.two)
        second.reportGone(Self.two)
        #expect(Self.ticksToCampaign(&first) == 1)
        #expect(Self.ticksToCampaign(&second) == 3)
        let asked = sent(by: &first).filter { $0.kind == .preVote }
        #expect(asked.map(\.to) == [Self.two, Self.three])
    }

    @Test func `a follower that knows the leader is gone votes for another member`() {
        var node = Self.follower(Self.three, of: Self.two)
        let request = Message(.preVote, to: Self.three, from: Self.one, term: 3)
        node.step(request)
        #expect(!sent(by: &node).contains { $0.kind == .preVoteResponse }, "it hears from its leader")
        node.reportGone(Self.two)
        node.step(request)
        #expect(sent(by: &node).contains { $0.kind == .preVoteResponse && !$0.reject && $0.term == 3 })
    }

    @Test func `a message from the leader cancels the early campaign`() {
        var node = Self.follower(Self.one, of: Self.two)
        node.reportGone(Self.two)
        #expect(node.softState.leader == .none)
        node.step(Message(.heartbeat, to: Self.one, from: Self.two, term: 2))
        #expect(node.softState == SoftState(role: .follower, leader: Self.two))
        #expect(Self.ticksToCampaign(&node) >= 10)
    }

    @Test func `a report about a member other than the leader changes nothing`() {
        var node = Self.follower(Self.one, of: Self.two)
        node.reportGone(Self.three)
        node.reportGone(.none)
        #expect(node.softState.leader == Self.two)
        #expect(Self.ticksToCampaign(&node) >= 10)
    }

    @Test func `a second leader of the same term is ignored`() {
        var node = Self.follower(Self.one, of: Self.two)
        _ = sent(by: &node)
        let entries = [Entry(term: 2, index: 1, data: [1])]
        node.step(Message(.append, to: Self.one, from: Self.three, term: 2, entries: entries, commit: 1))
        #expect(node.softState.leader == Self.two && node.rejections == 1)
        #expect(node.lastIndex == 0 && sent(by: &node).isEmpty)
        node.step(Message(.append, to: Self.one, from: Self.three, term: 3))
        #expect(node.softState.leader == Self.three && node.rejections == 1, "a later term has another leader")
    }

    @Test func `without pre-vote the report is ignored, because a wrong one would depose the leader`() {
        var node = Self.follower(Self.one, of: Self.two, preVote: false)
        node.reportGone(Self.two)
        #expect(node.softState.leader == Self.two)
        #expect(Self.ticksToCampaign(&node) >= 10)
    }
}
