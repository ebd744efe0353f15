// A member returns with less data than it has acknowledged: see `AckWatermark`.

import Primitives
import Raft
import Testing

struct AckWatermarkTests {
    private static let ids = [MemberID(1), MemberID(2), MemberID(3)]
    private static let (one, two, three) = (ids[0], ids[1], ids[2])

    /// A member of three whose disk has entries 1...last of term 1, in term 2.
    private static func restart(term: Term = 2, last: LogIndex = 3, vote: MemberID = one) -> RaftNode.InitialState {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: term, vote: vote, commit: 1)
        restart.entries = (1...last).map { Entry(term: 1, index: $0, kind: .normal, data: [1]) }
        restart.confState = ConfState(voters: ids)
        return restart
    }

    private static func node(_ restart: RaftNode.InitialState) -> RaftNode {
        RaftNode(settings: Settings(id: two), seed: 1, restart: restart)
    }

    private static func watermark(_ term: Term = 2, _ vote: MemberID = one, _ index: LogIndex = 3) -> AckWatermark {
        AckWatermark(term: term, vote: vote, index: index, logTerm: 1)
    }

    @Test(arguments: [
        ("what it has", watermark(), false), ("less than it has", watermark(2, one, 2), false),
        ("an earlier term", watermark(1, three, 9), false), ("an entry that is gone", watermark(2, one, 4), true),
        ("a later term", watermark(3, .none, 3), true),
        ("an entry of another term", AckWatermark(term: 2, vote: one, index: 3, logTerm: 2), true),
    ])
    func `a member is fenced exactly when its log is behind its ack watermark`(_ what: String, _ watermark: AckWatermark, _ isLost: Bool) {
        var restart = Self.restart()
        restart.ackWatermark = watermark
        let node = Self.node(restart)
        #expect((node.fencedAfter != nil) == isLost, "\(what)")
        #expect(node.term == (isLost ? watermark.term + 1 : 2), "\(what): it skips the terms up to its ack watermark")
    }

    @Test func `a lost vote is not cast again`() {
        var restart = Self.restart(vote: .none)
        restart.ackWatermark = Self.watermark()
        var node = Self.node(restart)
        node.step(Message(.vote, to: Self.two, from: Self.three, term: 9, logTerm: 8, index: 99))
        let responses = sent(by: &node).filter { $0.kind == .voteResponse }
        #expect(responses.count == 1 && responses.allSatisfy(\.reject))
    }

    @Test func `a fenced member does not campaign, catches up, and is unfenced by the first entry of a later term`() {
        var restart = Self.restart()
        restart.ackWatermark = Self.watermark(2, Self.one, 7)
        var node = Self.node(restart)
        for _ in 0..<100 { node.tick() }
        #expect(node.role == .follower && !sent(by: &node).contains { $0.kind == .preVote })
        let old = (4...7).map { Entry(term: 1, index: $0, kind: .normal, data: [1]) }
        node.step(Message(.append, to: Self.two, from: Self.three, term: 4, logTerm: 1, index: 3, entries: old, commit: 7))
        #expect(sent(by: &node).contains { $0.kind == .appendResponse && $0.index == 7 })
        #expect(node.fencedAfter == 2, "entries of old terms may be followed by others that are committed")
        let first = Entry(term: 4, index: 8, kind: .normal, data: nil)
        node.step(Message(.append, to: Self.two, from: Self.three, term: 4, logTerm: 1, index: 7, entries: [first], commit: 7))
        _ = sent(by: &node)
        #expect(node.fencedAfter == nil)
        for _ in 0..<100 { node.tick() }
        #expect(sent(by: &node).contains { $0.kind == .preVote })
    }

    @Test func `a leader that relies on lost entries is deposed`() {
        var node = Self.node(Self.restart())
        node.step(Message(.heartbeat, to: Self.two, from: Self.one, term: 2, commit: 5))
        #expect(node.fencedAfter == 2 && node.term == 3)
        _ = sent(by: &node)
        node.step(Message(.heartbeat, to: Self.two, from: Self.one, term: 2, commit: 5))
        #expect(sent(by: &node).contains { $0.to == Self.one && $0.term == 3 })
    }

    @Test func `the ack watermark covers only durable state`() {
        var node = Self.node(Self.restart())
        node.step(Message(.append, to: Self.two, from: Self.one, term: 5, logTerm: 1, index: 3, entries: [Entry(term: 5, index: 4)]))
        #expect(node.ackWatermark == nil, "the new term is not on the disk")
        let ready = node.ready()
        #expect(node.ackWatermark == nil)
        node.persisted(through: ready.ticket!)
        #expect(node.ackWatermark == AckWatermark(term: 5, vote: .none, index: 4, logTerm: 5))
    }
}
