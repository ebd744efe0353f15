// The rules that `covey-sim --break` can break, each with the fewest steps that show the difference between a member that keeps it
// and one that does not. The simulator finds some of them only after many seeds.

import Primitives
import Raft
import Testing

struct RuleTests {
    struct Rule: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var broken: InjectedBugs
        var isKept: @Sendable (InjectedBugs) -> Bool
    }

    @Test(arguments: rules) func `each rule holds, and breaking it is detected`(rule: Rule) {
        #expect(rule.isKept([]))
        #expect(!rule.isKept(rule.broken))
    }

    private static let (one, two, three) = (MemberID(1), MemberID(2), MemberID(3))
    private static let learners = [MemberID(4), MemberID(5)]

    /// Member 1 of three, with these entries in its log.
    private static func member(_ sabotage: InjectedBugs, entries: [Term] = [], watermark: AckWatermark? = nil) -> RaftNode {
        var restart = RaftNode.InitialState()
        restart.hardState = HardState(term: 2, vote: .none, commit: 0)
        restart.ackWatermark = watermark
        restart.entries = entries.enumerated().map { Entry(term: $0.element, index: LogIndex($0.offset) + 1, data: [1]) }
        restart.confState = ConfState(voters: [one, two, three], learners: learners)
        var settings = Settings(id: one)
        settings.injectedBugs = sabotage
        return RaftNode(settings: settings, seed: 1, restart: restart)
    }

    /// The same, elected by member 2. What it has written since is not synced yet.
    private static func leader(_ sabotage: InjectedBugs, entries: [Term] = []) -> RaftNode {
        var node = member(sabotage, entries: entries)
        node.campaign()
        _ = sent(by: &node)
        node.step(Message(.preVoteResponse, to: one, from: two, term: node.term + 1))
        _ = sent(by: &node)
        node.step(Message(.voteResponse, to: one, from: two, term: node.term))
        invariant(node.isLeader, "one vote of two others is enough")
        return node
    }

    private static func hasIt(_ node: inout RaftNode, _ member: MemberID, through index: LogIndex) {
        node.step(Message(.appendResponse, to: one, from: member, term: node.term, index: index))
    }

    private static let rules: [Rule] = [
        Rule(testDescription: "an entry of an older term is not committed by counting", broken: .commitsOlderTerms) {
            var node = leader($0, entries: [1])
            _ = sent(by: &node)
            hasIt(&node, two, through: 1)
            return node.commitIndex == 0
        },
        Rule(testDescription: "one vote in a term", broken: .votesTwice) {
            var node = member($0)
            for candidate in [two, three] { node.step(Message(.vote, to: one, from: candidate, term: 3)) }
            return sent(by: &node).count { $0.kind == .voteResponse && !$0.reject } == 1
        },
        Rule(testDescription: "no vote for who has less", broken: .votesForStaleLogs) {
            var node = member($0, entries: [1, 2])
            node.step(Message(.vote, to: one, from: two, term: 3, logTerm: 1, index: 9))
            return sent(by: &node).allSatisfy { $0.kind != .voteResponse || $0.reject }
        },
        Rule(testDescription: "a leader confirms its leadership before it serves a read", broken: .readsUnconfirmed) {
            var node = leader($0)
            _ = sent(by: &node)
            hasIt(&node, two, through: 1)
            _ = sent(by: &node)
            node.readIndex([7])
            return node.ready().readStates.isEmpty
        },
        Rule(testDescription: "a leader has committed something before it serves a read", broken: .readsBeforeFirstCommit) {
            var node = leader($0)
            _ = sent(by: &node)
            node.readIndex([7])
            let context = sent(by: &node).last { $0.kind == .heartbeat }?.context ?? []
            node.step(Message(.heartbeatResponse, to: one, from: two, term: node.term, context: context))
            return node.ready().readStates.isEmpty
        },
        Rule(testDescription: "nothing is acknowledged that is not durable", broken: .responsesBeforeSync) {
            var node = member($0)
            node.step(Message(.append, to: one, from: two, term: 3, entries: [Entry(term: 3, index: 1, data: [1])]))
            return !node.ready().messages.contains { $0.kind == .appendResponse }
        },
        Rule(testDescription: "a leader does not count what it has not synced", broken: .countsUnsynced) {
            var node = leader($0)
            _ = node.ready()
            hasIt(&node, two, through: 1)
            return node.commitIndex == 0
        },
        Rule(testDescription: "learners do not count", broken: .learnersCount) {
            var node = leader($0)
            _ = sent(by: &node)
            for learner in learners { hasIt(&node, learner, through: 1) }
            return node.commitIndex == 0
        },
        Rule(testDescription: "one change of members at a time", broken: .changesOverlap) {
            var node = leader($0)
            for _ in 0..<2 { node.proposeConfChange([1]) }
            return node.entry(at: node.lastIndex)?.kind == .normal
        },
        Rule(testDescription: "entries follow what the leader has before them", broken: .appendsUnmatched) {
            var node = member($0, entries: [1])
            let next = Entry(term: 3, index: 2, data: [1])
            node.step(Message(.append, to: one, from: two, term: 3, logTerm: 2, index: 1, entries: [next]))
            return node.lastIndex == 1
        },
        Rule(testDescription: "a heartbeat commits only what its receiver has", broken: .heartbeatsOvercommit) {
            var node = leader($0)
            _ = sent(by: &node)
            hasIt(&node, two, through: 1)
            _ = sent(by: &node)
            node.tick()
            return sent(by: &node).allSatisfy { $0.kind != .heartbeat || $0.to != three || $0.commit == 0 }
        },
        Rule(testDescription: "a member that is behind its ack watermark does not vote", broken: .trustsOldCopies) {
            let node = member($0, entries: [1], watermark: AckWatermark(term: 2, vote: two, index: 5, logTerm: 1))
            return node.fencedAfter != nil
        },
    ]
}
