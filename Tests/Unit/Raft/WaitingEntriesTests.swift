// The memory taken by entries that a slow state machine has not applied yet is known, so that it can be limited.

import Primitives
import Raft
import Testing

struct WaitingEntriesTests {
    private static let (one, two) = (MemberID(1), MemberID(2))

    private static func follower() -> RaftNode {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: two, commit: 0)
        restart.confState = ConfState(voters: [one, two])
        return RaftNode(settings: Settings(id: one), seed: 1, restart: restart)
    }

    private static func entries(_ indexes: ClosedRange<LogIndex>, term: Term, bytes: Int) -> [Entry] {
        indexes.map { Entry(term: term, index: $0, kind: .normal, data: Bytes(repeating: 1, count: bytes)) }
    }

    private static func append(_ entries: [Entry], after: (LogIndex, Term), commit: LogIndex, term: Term) -> Message {
        var message = Message(.append, to: one, from: two, term: term)
        (message.index, message.logTerm) = after
        message.entries = entries
        message.commit = commit
        return message
    }

    @Test func `entries count until they are applied or replaced`() {
        var node = Self.follower()
        #expect(node.waitingBytes == 0)
        let first = Self.entries(1...10, term: 2, bytes: 1000)
        node.step(Self.append(first, after: (0, 0), commit: 4, term: 2))
        #expect(node.waitingBytes == first.reduce(0) { $0 + $1.weight })
        _ = sent(by: &node)
        node.applied(to: 4)
        #expect(node.waitingBytes == first.dropFirst(4).reduce(0) { $0 + $1.weight })
        // A new leader has different entries at these indexes.
        let second = Self.entries(6...7, term: 3, bytes: 10)
        node.step(Self.append(second, after: (5, 2), commit: 7, term: 3))
        #expect(node.waitingBytes == first[4].weight + second.reduce(0) { $0 + $1.weight })
        _ = sent(by: &node)
        node.applied(to: 7)
        #expect(node.waitingBytes == 0)
        node.compact(to: 6)
        #expect(node.waitingBytes == 0)
    }
}
