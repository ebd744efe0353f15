// A member returns with less data than it has acknowledged: see `AckWatermark`. Data/fencing.txt covers what a fenced member does.

import Primitives
import Raft
import Testing

struct AckWatermarkTests {
    private static let ids = [MemberID(1), MemberID(2), MemberID(3)]
    private static let (one, two, three) = (ids[0], ids[1], ids[2])

    /// A member of three whose disk has entries 1...3 of term 1, in term 2.
    private static func restart() -> RaftNode.InitialState {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: one, commit: 1)
        restart.entries = (1...3).map { Entry(term: 1, index: $0, kind: .normal, data: [1]) }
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
